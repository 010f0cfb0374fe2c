#![no_main]

fuzz::target!(undo);
