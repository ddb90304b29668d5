# Adds a domain, and prints it once it has a standby key. Fails until then; the caller retries.
authd domain show "$1" >/dev/null || authd domain add "$@" --wait >/dev/null
authd domain show "$1" >added && grep -q ' standby ' added && cat added
