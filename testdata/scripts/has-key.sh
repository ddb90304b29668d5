# Succeeds if domain $1 has a key whose selector matches $2, in stage $3.
authd domain show "$1" | grep -E "^$2 +rsa +[0-9]+ +$3"
