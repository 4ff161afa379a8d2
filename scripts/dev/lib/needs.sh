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

has_nextest() { cargo nextest --version >/dev/null 2>&1; }
need_nextest() { has_nextest || refuse "it needs cargo-nextest; run cargo install --locked cargo-nextest@0.9.143"; }
