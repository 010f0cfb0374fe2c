"""The browser of web-move.sh: moves the service to pbx-b on a desktop, and back on a phone.

web_move.py URL DIR SHOTS   DIR has the nodes' directories, and SHOTS gets the screenshots
"""

import importlib
import os
import shutil
import sys
import time
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

BOUND_S = 180
DESKTOP = (1280, 800)
PHONE = (390, 844)
LAYOUT = Path(__file__).parent.parent / "web-layout.js"
FLAGS = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-proxy-server",
    "--no-first-run",
    "--disable-extensions",
    "--disable-background-networking",
    "--disable-component-update",
]


def wait(what: str, condition: Callable[[], bool]) -> None:
    """Waits until the condition holds."""
    end = time.monotonic() + BOUND_S
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(what)
        time.sleep(0.1)


class Page:
    """The page in Chromium, which can reach no other host."""

    def __init__(self, url: str, profile: Path, shots: Path) -> None:
        # Imported by name, because the linters' environment does not have the modules.
        webdriver = importlib.import_module("selenium.webdriver")
        service = importlib.import_module("selenium.webdriver.chrome.service")
        options = webdriver.ChromeOptions()
        only = f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {urlsplit(url).hostname}"
        for flag in [*FLAGS, only, f"--user-data-dir={profile}"]:
            options.add_argument(flag)
        program = service.Service(shutil.which("chromedriver"))
        self.driver = webdriver.Chrome(service=program, options=options)
        self.shots = shots
        self.size = DESKTOP

    def resize(self, size: tuple[int, int]) -> None:
        """Sets the size of the screen."""
        self.size = width, height = size
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)

    def text(self, selector: str) -> str:
        """Returns the visible text of an element, or nothing if it is missing."""
        script = "return document.querySelector(arguments[0])?.innerText ?? ''"
        return str(self.driver.execute_script(script, selector))

    def see(self, selector: str, text: str) -> None:
        """Waits until an element shows the text."""
        wait(f"{selector} shows {text!r}", lambda: text in self.text(selector))

    def click(self, selector: str) -> None:
        """Clicks an element in the middle of the screen, clear of the last command's result."""
        element = self.driver.find_element("css selector", selector)
        self.driver.execute_script("arguments[0].scrollIntoView({block: 'center'})", element)
        element.click()

    def shot(self, name: str) -> None:
        """Saves the whole page, and checks its layout."""
        size = self.size
        faults = self.driver.execute_script(LAYOUT.read_text(), size[0])
        height = self.driver.execute_script("return document.documentElement.scrollHeight")
        self.resize((size[0], height))
        self.driver.save_screenshot(str(self.shots / f"{name}.png"))
        self.resize(size)
        assert not faults, f"{name}: {faults}"

    def move(self, node: str, screen: str) -> None:
        """Moves the service with two clicks, and waits until the page shows it there."""
        menu = f"#move-{node}"
        self.see(menu, f"Move to {node}")
        assert "Move now" not in self.text(menu), "one click would move the service"
        self.click(f"{menu} summary")
        self.see(menu, "can be dropped")
        self.shot(f"{screen}-before")
        # The server refuses a form that is old, and a screenshot can take long on a busy machine.
        token = self.driver.find_element("css selector", ".account [name=token]")
        old = token.get_attribute("value")
        wait("an update", lambda: token.get_attribute("value") != old)
        self.click(f"{menu} button")
        self.see("#said", f"move the service to {node}: done")
        self.see("#verdict h1", f"{node} serves")
        self.see("#service-state", f"Runs on {node}")
        self.see("#verdict", f"on {node} [volume-full]")
        assert not self.text(menu), "the page offers a move to the Primary"
        self.shot(f"{screen}-after")


def run(page: Page, nodes: Path) -> None:
    """Logs in, fills the volume, and moves the service twice."""
    page.resize(DESKTOP)
    page.driver.find_element("name", "name").send_keys("anna")
    page.driver.find_element("name", "password").send_keys("a secret\n")
    page.see("#service-state", "Runs on pbx-a")
    page.see("#node-pbx-b", "version ")
    page.see("#disk .usage", "used (1%)")
    page.see("#charts", "1% now")
    page.shot("desktop-healthy")
    files = nodes / "pbx-a/files"
    with (files / "recording").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(files).free * 94 // 100)
    page.see("#disk .usage.bad", "used (9")
    for node, screen, size in [("pbx-b", "desktop", DESKTOP), ("pbx-a", "phone", PHONE)]:
        page.resize(size)
        page.move(node, screen)
        assert list(nodes.glob("*/files/recording")) == [nodes / node / "files/recording"]


def main(url: str, nodes: Path, shots: Path) -> None:
    """Runs the test, and prints the page if it fails."""
    page = Page(url, nodes / "profile", shots)
    try:
        page.driver.get(url)
        run(page, nodes)
    except (AssertionError, TimeoutError):
        print(page.text("body"))
        raise
    finally:
        page.driver.quit()


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]))
