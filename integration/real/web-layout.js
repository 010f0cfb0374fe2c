// The body of a function that returns the faults of the web page's layout. The browser tests run it
// for each screenshot, with the width of the screen as its argument.
const screenWidth = arguments[0];
const faults = [];
const shown = (selector) => [...document.querySelectorAll(selector)].filter((element) => element.checkVisibility());
const box = (element) => element.getBoundingClientRect();
const report = (element, fault) => faults.push(`"${element.textContent.slice(0, 40)}" ${fault}`);

if (document.documentElement.scrollWidth > screenWidth) faults.push("the page is wider than the screen");
for (const element of shown("section, .node, .cause, figure, pre")) {
  if (element.scrollWidth > element.clientWidth + 1) report(element, "overflows its box");
}
for (const text of shown("#history > .lines > li > .text")) {
  if (box(text).width < 0.65 * box(text.closest("section")).width) report(text, "is squeezed");
}
for (const chart of shown(".charts svg")) {
  if (chart.viewBox.baseVal.width > 5 && !document.querySelector(".charts rect[x='0']")) report(chart.parentElement, "begins before its data");
}
for (const target of shown("button, summary")) {
  if (screenWidth < 600 && box(target).height < 39.5) report(target, "is too small for a finger");
}

const texts = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
while (texts.nextNode()) {
  const text = texts.currentNode;
  // A table scrolls instead, and a word in a long path may wrap.
  if (!text.parentElement.checkVisibility() || text.parentElement.closest("table")) continue;
  for (const word of text.data.matchAll(/(?<!\S)(pbx-\w|--[\w-]+|[\d.]+ (m?s|min|[KMG]iB))\b/g)) {
    const range = new Range();
    range.setStart(text, word.index);
    range.setEnd(text, word.index + word[0].length);
    if (new Set([...range.getClientRects()].map((part) => part.top)).size > 1) report(text, `wraps inside "${word[0]}"`);
  }
}
return faults;
