create database asteriskcdrdb;
create table asteriskcdrdb.cdr (
    start datetime, src varchar(80), dst varchar(80), disposition varchar(45), userfield varchar(255)
) engine = InnoDB;
create user asterisk@localhost identified via unix_socket;
grant all on asteriskcdrdb.* to asterisk@localhost;
