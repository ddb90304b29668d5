# Adds a domain, and prints it once it has a standby key. Fails until then; the caller retries.
authd show "$1" >/dev/null || authd add "$@" --wait >/dev/null
authd show "$1" >added && grep -q ' standby ' added && cat added
