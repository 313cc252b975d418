"""Write a picture of the dashboard of a run or a sweep: `python -m tests.tools.page_picture DIR FILE.png`.

A third argument is the device that the dashboard must name as the straggler. On a busy machine it may not.
"""

import sys
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory

from PIL import Image

from hearsay.dashboard.html_file import write_html
from tests.support.browser import open_chromium, open_page, plotted, shown

WIDTH_PX = 1280
SCALE = 1.25
MARGIN_PX = 10


def main(folder, picture, straggler=None):
    with TemporaryDirectory() as temporary, open_chromium() as browser:
        write_html(Path(folder), file := Path(temporary, "page.html"))
        context = browser.new_context(viewport={"width": WIDTH_PX, "height": 1200}, device_scale_factor=SCALE)
        with open_page(context, file.as_uri()) as page:
            plotted(page, "loss")
            if straggler and shown(page, "#slowest .verdict") != f"Device {straggler}":
                sys.exit(f"Device {straggler} is not named as the straggler: repeat this on an idle machine.")
            last = page.locator("#timeline:visible, #conditions:visible").bounding_box()
            width = page.evaluate("document.body.clientWidth")
            clip = {"x": 0, "y": 0, "width": width, "height": last["y"] + last["height"] + MARGIN_PX}
            image = Image.open(BytesIO(page.screenshot(clip=clip, full_page=True)))
    image.convert("RGB").quantize(256, Image.Quantize.MAXCOVERAGE, kmeans=1).save(picture, optimize=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
