#!/usr/bin/env bash
# Installs Python packages into a virtual environment. It reuses the environment only if the interpreter and the packages are the same.
# Usage: scripts/venv.sh DIRECTORY PACKAGE==VERSION..
set -euo pipefail

venv=${1:?usage: scripts/venv.sh DIRECTORY PACKAGE==VERSION..}
packages=("${@:2}")

if ! python3 -c 'import sys, ensurepip, venv; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; then
    echo "python3 must be Python 3.15 or later, with its venv module: install it" >&2
    exit 2
fi

contents="$(python3 -VV) ${packages[*]}"
if [[ -x $venv/bin/python && $contents == "$(cat "$venv/contents" 2>/dev/null)" ]]; then
    exit
fi

# Replacing the environment deletes the directory's files.
if [[ -e $venv && ! -f $venv/pyvenv.cfg ]]; then
    echo "$venv exists and is not a virtual environment: remove it" >&2
    exit 2
fi

python3 -m venv --clear "$venv"
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile --only-binary :all: "${packages[@]}"
echo "$contents" >"$venv/contents"
