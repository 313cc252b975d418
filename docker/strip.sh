#!/bin/sh
# Remove files from /opt/hearsay that runs do not need.
set -eu
packages=$(python -c "import sysconfig; print(sysconfig.get_path('purelib'))")
find /opt/hearsay -type d -name tests -prune -exec rm -rf {} +
find /opt/hearsay -name "_yaml*.so" -delete
find "$packages/fontTools" \( -name "*.c" -o -name "*.so" \) -delete  # each is also there in Python
# The images have neither a compiler nor a type checker.
find "$packages/numpy" "$packages/scipy" "$packages/matplotlib" -type f -regex '.*\.\(pyi\|pyx\|pxd\|h\|a\)' -delete
rm -rf "$packages/matplotlib/mpl-data/sample_data"
# Of these hundreds of modules, a traceback imports one.
rm -rf "$packages/pygments/lexers/__pycache__"
# Only devices decode images, and Pillow works without this format.
[ -d "$packages/torch" ] || rm -f "$packages"/PIL/_avif.*.so "$packages"/pillow.libs/libavif*

# Of imagecodecs, only the codecs of PNG and of the usual TIFF files stay, with the libraries that they load.
if [ -d "$packages/imagecodecs.libs" ]; then
    find "$packages/imagecodecs" -name "*.so" | grep -Ev '/_(shared[a-z_]*|imcd|png|zlib|deflate|zstd|lzma|lerc|jpeg|ljpeg)\.' | xargs rm
    loaded=$(ldd "$packages"/imagecodecs/*.so)
    for library in "$packages"/imagecodecs.libs/*; do
        case "$loaded" in *"${library##*/}"*) ;; *) rm "$library" ;; esac
    done
fi

# Of plotly, the dashboard reads one file, and imports nothing.
gzip -9 <"$packages/plotly/package_data/plotly.min.js" >/tmp/plotly.min.js.gz
about=$(echo "$packages"/plotly-*.dist-info)
cp "$about/METADATA" /tmp/METADATA  # by which `hearsay doctor` knows that it is installed
pip uninstall --yes plotly
mkdir -p "$packages/plotly/package_data" "$about"
mv /tmp/METADATA "$about/"
mv /tmp/plotly.min.js.gz "$packages/plotly/package_data/"
[ -d "$packages/sklearn" ] || pip uninstall --yes narwhals  # which only plotly and scikit-learn need

[ ! -d "$packages/setuptools" ] || pip uninstall --yes setuptools  # which torch needs only to compile
