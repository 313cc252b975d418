#!/usr/bin/env bash
# Gives a Docker engine without a registry a substitute for the Python image of docker/Dockerfile.
#
# Such an engine has imported a Debian image under the name of another python:*-slim. The substitute is that image
# with the Python of this host in place of its own. On any other engine, this script does nothing.
set -euo pipefail
cd "$(dirname "$0")/../.."

version=$(sed -n 's/^FROM python:\(.*\)-slim AS base$/\1/p' docker/Dockerfile)
image=python:$version-slim
# Only images that come from a registry have a digest.
imported=$(docker image ls --digests --format '{{.Repository}}:{{.Tag}} {{.Digest}}' 'python:*-slim' |
    awk '$2 == "<none>" { name = $1 } END { print name }')
if [ -z "$imported" ] || docker image inspect "$image" >/dev/null 2>&1; then
    exit
fi

prefix=$("python$version" -c 'import sys; print(sys.base_prefix)')
context=$(mktemp -d)
trap 'rm -r "$context"' EXIT
python=$context/python
library=$python/lib/python$version
mkdir -p "$python/bin" "$library/site-packages"

# Like the official image, it has no tests, bytecode, static libraries or debugging symbols.
cp "$prefix/bin/python$version" "$python/bin"
tar -C "$prefix/lib" -c --exclude={site-packages,test,idle_test,__pycache__,'*.a','_tkinter*'} "python$version" |
    tar -C "$python/lib" -x
for module in "$library"/lib-dynload/*.so; do
    ldd "$prefix${module#"$python"}" "$prefix/bin/python$version"
done | awk -v own="$prefix/" 'index($3, own) == 1 { print $3 }' | xargs -r realpath -s | sort -u | xargs -r cp -t "$python/lib"
find "$python" -type f \( -path '*/bin/*' -o -name '*.so' -o -name '*.so.*' \) -exec strip --strip-unneeded {} +
ln -s "python$version" "$python/bin/python3"
ln -s python3 "$python/bin/python"

# Copying the result into an empty image frees the space of what was removed.
docker build --quiet --tag "$image" --file - "$context" <<DOCKERFILE
FROM $imported AS changed
RUN apt-get purge -qq --yes --auto-remove 'python3*' 'libpython3*' iproute2 procps \\
    && rm -rf /usr/local/bin/* /usr/local/lib/python3* /usr/lib/python3*
COPY python /usr/local
RUN python3 -m ensurepip --default-pip && find /usr/local -name __pycache__ -prune -exec rm -r {} +

FROM scratch
COPY --from=changed / /
ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin
# The host's OpenSSL would look for certificates below its own prefix.
ENV SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
CMD ["python3"]
DOCKERFILE
