"""The browser of browser.sh: reads what to do from stdin, a line each with tabs between its words, and answers each with ok or the reason why not.

What is to be seen is waited for. Nothing is reached but this host.
"""

import sys
import time
from collections.abc import Callable
from pathlib import Path

from selenium import webdriver
from selenium.common.exceptions import StaleElementReferenceException, WebDriverException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By

BOUND_SECONDS = 120
FLAGS = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--no-first-run",
    "--disable-sync",
    "--disable-extensions",
    "--disable-component-update",
    "--disable-background-networking",
    "--ignore-certificate-errors",
    "--hide-scrollbars",
    "--disable-lcd-text",
]
LAYOUT = Path(__file__).with_name("web-layout.js")


def start(profile: str, server: str = "127.0.0.1") -> webdriver.Chrome:
    options = webdriver.ChromeOptions()
    only = f"--host-resolver-rules=MAP pbx.example.com {server}, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    for flag in [*FLAGS, only, f"--user-data-dir={profile}"]:
        options.add_argument(flag)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    return webdriver.Chrome(service=Service("/usr/bin/chromedriver"), options=options)


def wait(what: str, is_so: Callable[[], bool]) -> None:
    end = time.monotonic() + BOUND_SECONDS
    while time.monotonic() < end:
        try:
            if is_so():
                return
        except (StaleElementReferenceException, IndexError):
            pass
        time.sleep(0.05)
    raise AssertionError(f"not within {BOUND_SECONDS} s: {what}")


class Browser:
    """Each method is a command."""

    def __init__(self, profile: str, server: str = "127.0.0.1") -> None:
        self.driver = start(profile, server)

    def texts(self, selector: str) -> list[str]:
        return [found.text for found in self.driver.find_elements(By.CSS_SELECTOR, selector)]

    def open(self, url: str) -> None:
        self.driver.get(url)

    def see(self, selector: str, text: str) -> None:
        """Some element that this selects shows the text."""
        try:
            wait(f"{selector} says {text!r}", lambda: any(text in shown for shown in self.texts(selector)))
        except AssertionError as late:
            raise AssertionError(f"{late}, but {self.texts(selector)}") from None

    def type(self, selector: str, text: str) -> None:
        self.driver.find_element(By.CSS_SELECTOR, selector).send_keys(text)

    def click(self, selector: str) -> None:
        def clicked() -> bool:
            self.driver.find_elements(By.CSS_SELECTOR, selector)[0].click()
            return True

        wait(f"{selector} can be clicked", clicked)

    def login(self, name: str, password: str) -> None:
        """Fills in the form and submits it with the Enter key."""
        self.see("form", "Password")
        self.driver.find_element(By.NAME, "name").clear()
        self.type("[name=name]", name)
        self.type("[name=password]", password + "\n")

    def tab(self, url: str) -> None:
        self.driver.switch_to.new_window("tab")
        self.open(url)

    def back(self) -> None:
        self.driver.back()

    def holds(self, expression: str) -> None:
        """Waits until a JavaScript expression is true."""
        wait(expression, lambda: self.driver.execute_script(f"return Boolean({expression})"))

    def mark(self) -> None:
        """What the page would forget if it were loaded again."""
        self.driver.execute_script("window.marked = true")

    def marked(self) -> None:
        assert self.driver.execute_script("return window.marked === true"), "the page was loaded again"

    def fetch(self, url: str) -> None:
        """Another page does not get to read this one."""
        script = "const done = arguments[1]; fetch(arguments[0]).then((r) => r.text()).then(() => done('it was read'), () => done(''))"
        answer = self.driver.execute_async_script(script, url)
        assert not answer, answer

    def shot(self, file: str, width: str, height: str, theme: str) -> None:
        """Saves a picture of the whole page, and checks its layout."""
        emulate = self.driver.execute_cdp_cmd
        size = {"width": int(width), "height": int(height), "deviceScaleFactor": 1, "mobile": int(width) < 600}
        emulate("Emulation.setDeviceMetricsOverride", size)
        emulate("Emulation.setEmulatedMedia", {"features": [{"name": "prefers-color-scheme", "value": theme}]})
        faults = self.driver.execute_script(LAYOUT.read_text(), int(width))
        high = self.driver.execute_script("return document.documentElement.scrollHeight")
        emulate("Emulation.setDeviceMetricsOverride", {**size, "height": max(int(height), high)})
        self.driver.save_screenshot(file)
        emulate("Emulation.clearDeviceMetricsOverride", {})
        assert not faults, faults

    def clean(self) -> None:
        """Everything came from this host, and the browser had nothing to complain of but lost connections."""
        script = "return performance.getEntriesByType('resource').map((r) => r.name).filter((n) => !n.startsWith(location.origin))"
        foreign = self.driver.execute_script(script)
        assert not foreign, f"loaded from elsewhere: {foreign}"
        known = ("net::ERR", "/login - ")  # Lost hosts, and the wrong password.
        logged = [line["message"] for line in self.driver.get_log("browser")]
        complaints = [message for message in logged if not any(words in message for words in known)]
        assert not complaints, complaints


def main() -> None:
    browser = Browser(*sys.argv[1:])
    try:
        print("ok", flush=True)
        for line in sys.stdin:
            name, *words = line.rstrip("\n").split("\t")
            try:
                getattr(browser, name)(*words)
                answer = "ok"
            except (AssertionError, WebDriverException) as error:
                answer = " ".join(str(error).split()) or type(error).__name__
            print(answer, flush=True)
    finally:
        browser.driver.quit()


main()
