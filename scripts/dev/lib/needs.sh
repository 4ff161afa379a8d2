# shellcheck shell=sh
# Refuses a machine on which a script would fail only after minutes of compiling.

refuse() { echo "${0##*/}: $*" >&2 && exit 1; }

need_server_platform() {
  [ "$(uname -s)" = Linux ] ||
    refuse "the server needs Linux, and this is $(uname -s); use a Linux container or virtual machine"
  case $(uname -m) in
    x86_64 | aarch64 | riscv64) ;;
    *) refuse "the server needs an x86-64, aarch64 or riscv64 processor, and this is $(uname -m)" ;;
  esac
  # Raspberry Pi OS can have 32-bit programs on a 64-bit kernel.
  [ "$(getconf LONG_BIT 2>/dev/null)" != 32 ] || refuse "the server needs a 64-bit system, and this one has 32 bits"
}

need_python() {
  python_found=$("${PYTHON:-python3}" -V 2>&1) || python_found=missing
  case $python_found in
    missing | 'Python 2.'* | 'Python 3.'[0-9].* | 'Python 3.10.'*)
      refuse "it needs Python 3.11 or later, and ${PYTHON:-python3} is $python_found; name another, as in PYTHON=python3.11 $0"
      ;;
  esac
}

need_compilers() {
  command -v cargo >/dev/null || refuse "it needs Rust, and cargo is missing; see https://rustup.rs"
  # Debian's gcc only recommends the files of the C library.
  # shellcheck disable=SC2086 # CC may have several words
  ${CC:-cc} -E -include stdio.h - </dev/null >/dev/null 2>&1 ||
    refuse "it needs a C compiler with the C library's headers; on Debian: apt install gcc libc6-dev"
}

need_venv() {
  "${PYTHON:-python3}" -c 'import ensurepip' 2>/dev/null ||
    refuse "it needs Python with venv; on Debian: apt install python3-venv"
}

# Everything that the README lists beside the platform and Python.
need_quick_tier() {
  need_compilers
  need_venv
  command -v git >/dev/null || refuse "it needs git; on Debian: apt install git"
}

has_nextest() { cargo nextest --version >/dev/null 2>&1; }
need_nextest() { has_nextest || refuse "it needs cargo-nextest; run cargo install --locked cargo-nextest@0.9.143"; }
