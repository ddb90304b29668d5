# Adds a domain, and prints it once its standby key is ready, so that the domain can be rotated at
# once. Fails until then; the caller retries. A new domain gets its standby key immediately only if
# no other domain is waiting for a key. A standby key that is added later must wait several minutes
# for negative caches to expire. In that case, this script removes the domain, and the next attempt
# adds it again.
domain=$1
shift
if ! authd show "$domain" >added; then
  authd add "$domain" "$@" --wait >/dev/null || exit 1
  authd show "$domain" >added || exit 1
fi
ready=$(awk -v now="$(date -u +%Y-%m-%dT%H:%M:%SZ)" '$3 == "standby" && $5 ~ /^20/ { print ($5 <= now) ? "now" : "later" }' added)
case $ready in
now)
  cat added
  exit
  ;;
later) authd domain delete "$domain" --now --yes --reason 'its next key came too late' >&2 ;;
esac
exit 1
