# The states for which a script can wait with "await STATE ARGS…". Each function succeeds if its
# state is reached. It says only that the background work is done: the script asserts the result.
# Patterns are extended regular expressions.

# A script that runs its own authd dev asks that cluster.
[ ! -f dev/env ] || . ./dev/env

# logged FILE PATTERN: a program has written a matching line.
logged() { grep -E -e "$2" "$1"; }

# listening URL: an HTTP server answers.
listening() { curl -sS "$1"; }

# answering PORT: a node answers DNS queries, even if it is not ready otherwise.
answering() { dig @127.0.0.1 -p "$1" +tries=1 +time=1 p-dns.test SOA; }

# ready DIR: the node with that data directory serves DNS and the API, and knows a leader.
ready() {
	curl -sSf --unix-socket "$1/api.sock" 'http://localhost/ready?traffic=api' &&
		curl -sSf --unix-socket "$1/api.sock" http://localhost/ready | grep '"leader_id"'
}

# healthy NODE FLAGS…: authd status shows that the node is reachable and serves DNS.
healthy() { node=$1 && shift && authd status "$@" | grep -E "^$node .* yes +yes "; }

# leader_known FLAGS…: authd status shows a leader.
leader_known() { authd status "$@" | grep -E '^node-[0-9]+ .* leader '; }

# issue PATTERN: authd status reports a matching issue.
issue() { authd status | grep -E -e "$1"; }

# kek_loaded VERSION NODES FLAGS…: exactly these nodes have that version of the KEK.
kek_loaded() { row="^version $1 +[0-9]+ +$2\$" && shift 2 && authd status "$@" | grep -E "$row"; }

# replicated NODE NODE: the second node has applied all that the first had. A node is the URL of its
# API, or its data directory.
replicated() { want=$(applied_index "$1") && got=$(applied_index "$2") && [ "$got" -ge "$want" ]; }

applied_index() {
	case $1 in
	http*) curl -sSf -H "Authorization: Bearer $AUTHD_TOKEN" "$1/health" ;;
	*) curl -sSf --unix-socket "$1/api.sock" http://localhost/health ;;
	esac | sed -n 's/.*"applied_index":\([0-9]*\).*/\1/p' | grep .
}

# key DOMAIN SELECTOR STAGE: a key with a matching selector is in that stage. It prints the key.
key() { authd domain show "$1" | grep -E "^$2 +rsa +[0-9]+ +$3"; }

# standby DOMAIN: a key signs, and its successor is published.
standby() { key "$1" '\S+' active && key "$1" '\S+' next; }

# key_replaced DOMAIN SELECTOR: another key than this one is active.
key_replaced() { key "$1" '\S+' active | grep -v "^$2 "; }

# key_revoked DOMAIN SELECTOR: the key is revoked. A new key may already have taken its selector.
key_revoked() { authd audit list --domain "$1" | grep "key $2 was revoked"; }

# rotation_due DOMAIN: the domain's key is due. A bulk rotation reaches its domains in the background,
# and no key is due in the second in which it began to sign.
rotation_due() { authd domain list --rotation-due | grep "^$1 "; }

# domain DOMAIN FIELD VALUE: the domain has that state or status, or a problem with that code or
# severity.
domain() { authd domain show "$1" -o json | grep "\"$2\": \"$3\""; }

# checked DOMAIN: a check of the customer's DNS has a result, which it prints. There is none while
# other scripts use up the limit on DNS queries.
checked() { authd domain verify "$1" | grep ''; }

# provider_known SECRET FIELD: the data of a setup page has this fact about the DNS provider. It
# prints the data.
provider_known() { curl -sSf -H "Authorization: Bearer $1" "$AUTHD_ADDR/v1/setup" | grep "\"$2\":\"[^\"]"; }

# webhook_failing ID: a delivery to the webhook has failed.
webhook_failing() { authd webhook list | grep "^$1 is failing"; }

"$@"
