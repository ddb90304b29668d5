package apiserver

import (
	"cmp"
	"strings"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
)

// wrongKind is what is known of a code beforehand.
type wrongKind struct {
	urgency string
	do      string // NODE stands for what it is about
	section string // of docs/runbook.md
	blocks  blocks
	shared  bool // it is about the platform, whichever node says it
}

// blocks says what nobody should send to a node that has something wrong.
type blocks uint8

const (
	blocksDNS blocks = 1 << iota
	blocksAPI
)

// wrongKinds has all codes, but for those that "authd check" also gives, and for tokens. No trouble of a single node is urgent: the others answer, and a node that is cut
// off takes all others for dead. How many answer, only somebody outside can see: that is an alert of its own.
var wrongKinds = map[string]wrongKind{
	"dns":         {api.Soon, "Its log says more: journalctl -u authd-dns", "A node runs but does not answer DNS", blocksDNS, false},
	"state":       {api.Soon, "Wait until it has caught up", "A node runs but does not answer DNS", blocksDNS | blocksAPI, false},
	"member":      {api.Soon, "Add it again, or stop it for good", "A node runs but does not answer DNS", blocksDNS | blocksAPI, false},
	"fence":       {api.Soon, "If no new process takes over, restart it: systemctl restart authd-dns", "A node is fenced off", blocksDNS | blocksAPI, false},
	"node_off":    {api.Soon, "Once it runs again: authd node on NODE. If it never comes back: authd node remove NODE", "A node is lost", blocksDNS, false},
	"node_silent": {api.Soon, "Start it: systemctl start authd-dns. If it runs, check the firewalls: all nodes must be able to connect to each other. If it stays off: authd node off NODE --reason \"...\". If it never comes back: authd node remove NODE", "A node is lost", 0, false},

	"leader":                {api.Soon, "Start a majority of the nodes that vote. If they run, and have new addresses, name one: authd node moved NODE HOST:PORT", "Quorum is lost", 0, true},
	"leader_unreachable":    {api.Soon, "Let all nodes connect to it: see the firewall, and link.advertise", "Quorum is lost", 0, false},
	"elections":             {api.Soon, "Wait until it has caught up", "Quorum is lost", 0, false},
	"epoch":                 {api.Now, "Stop the nodes of the old cluster", "Quorum is lost", 0, true},
	"log":                   {api.Soon, "Check the disk, and replace it", "A disk hangs", 0, false},
	"disk":                  {api.Soon, "Free some space, or make the disk larger", "A disk is full", 0, false},
	"state_check":           {api.Now, "This says which node is wrong: authd status --compare", "The state check found a difference", 0, false},
	"memory":                {api.Soon, "Test the machine's memory", "The state check found a difference", 0, false},
	"clock":                 {api.Soon, "Correct the clock", "A clock is wrong", 0, false},
	"link":                  {api.Soon, "Correct authd.toml, and restart the node", "A configuration has no effect", 0, false},
	"configuration":         {api.Soon, "Correct authd.toml: systemctl reload authd-dns", "A configuration has no effect", 0, false},
	"certificate":           {api.Soon, "See why it was not renewed", "A certificate expires", 0, false},
	"api_certificate":       {api.Soon, replaceCertificate, "A certificate expires", 0, false},
	"api_certificate_ended": {api.Soon, replaceCertificate, "A certificate expires", blocksAPI, false},
	"public_certificate":    {api.Soon, "See what the CA wants", "There is no new certificate", 0, true},
	"kek":                   {api.Soon, "Give it the key-encryption keys that the other nodes have", "Keys cannot be opened, or made", blocksAPI, false},
	"kek_file":              {api.Soon, "Copy the file kek from another node", "Keys cannot be opened, or made", 0, false},
	"kek_command":           {api.Soon, "Run the command as the node's user to see why it fails. The node keeps retrying", "Keys cannot be opened, or made", 0, false},
	"key_generator":         {api.Soon, "Its log says more: journalctl -u authd-dns", "Keys cannot be opened, or made", 0, false},
	"audit":                 {api.Soon, "See the disk", "A disk is full", 0, false},
	"key_usage":             {api.Soon, "See the disk", "A disk is full", 0, false},
	"reads":                 {api.Soon, "See the disk", "A disk is full", 0, false},

	"zone_not_found":   {api.Soon, "This says what the parent zone must have: authd zone show NODE", "The registrar has old addresses", 0, true},
	"zone_unknown":     {api.Later, "Type this on a machine outside your network: authd check --outside NODE", "The registrar has old addresses", 0, true},
	"server_address":   {api.Soon, "Give it the address of a node that runs: authd server set NODE ADDRESS", "The registrar has old addresses", 0, true},
	"parents":          {api.Soon, "This says which side to change: authd zone show NODE", "The registrar has old addresses", 0, true},
	"rotation":         {api.Soon, "Start the server that new keys wait for, or declare it off: authd node off, authd server off", "A rotation is stuck", 0, true},
	"waits":            {api.Soon, "Read the leader's log: journalctl -u authd-dns. If the wait has a time limit, authd then continues with what it knows", "A rotation is stuck", 0, true},
	"no_dns":           {api.Soon, "Let it send DNS queries to the Internet, to port 53 over UDP and TCP", "New customers are not verified", 0, false},
	"customer_dns":     {api.Soon, "Check the resolvers. If the records are really gone: authd domain gone", "Many customers' records are gone", 0, true},
	"resolvers":        {api.Soon, "Give the nodes a resolver that checks DNSSEC", "The resolvers do not check DNSSEC", 0, true},
	"secondary_behind": {api.Soon, "Repair it, or declare it off: authd server off NODE", "A secondary lacks changes", 0, true},
	"mail_server_lags": {api.Soon, "Reload its keys: authd agent check says what is wrong there", "A mail server has old keys", 0, true},
	"dns_checks_late":  {api.Soon, "See whether this node reaches customers' name servers, at port 53", "New customers are not verified", 0, true},
	"revoked_keys":     {api.Now, "Reload its keys: authd agent check says what is wrong there", "A mail server has old keys", 0, true},

	"machines":           {api.Later, "Add machines until there are three: authd node add ADDRESS", "A node is lost", 0, true},
	"backup":             {api.Soon, "Save one: authd backup save FILE. If the nightly one fails, this says why: systemctl status authd-dns-backup", "Backup and restore", 0, true},
	"backup_key":         {api.Soon, "Add the new version to the recovery file, and keep the old one there. When all keys have the new version: authd backup save FILE", "A new key-encryption key", 0, true},
	"emergency_waits":    {api.Now, "This says what each waits for: authd rotation show --domains --outcome waiting NODE", "A rotation is stuck", 0, true},
	"rotation_paused":    {api.Soon, "Continue it: authd rotation resume NODE", "A rotation is stuck", 0, true},
	"compromised_keys":   {api.Soon, "This says for each domain why, and until when: authd list --compromised", "A key was stolen", 0, true},
	"keys_need_records":  {api.Later, "Ask the customers to add them: authd rotation show --domains --outcome waiting NODE", "A rotation is stuck", 0, true},
	"new_key_fails":      {api.Soon, "This names all of them: authd list --mail-fails", "Mail with a new key fails", 0, true},
	"webhook":            {api.Soon, "This says what the receiver answered: authd webhook show NODE", "What is wrong", 0, true},
	"mail_server_silent": {api.Soon, "Start it, or its agent: authd agent check. If it is gone, authd forgets it within a week", "A mail server has old keys", 0, true},
}

const replaceCertificate = "Replace the files api.cert_file and api.key_file. The node reads them again by itself"

// known is something that a node says.
func known(w cluster.Wrong, node string) api.Wrong {
	k, ok := wrongKinds[w.Code]
	if !ok { // of a newer node
		k = wrongKind{urgency: api.Soon, do: "Upgrade all nodes", section: "Upgrade"}
	}
	if w.Harm {
		k.urgency = api.Now
	}
	if w.Of == "" && !k.shared {
		w.Of = node
	}
	do := i18n.Sentence(strings.ReplaceAll(k.do, "NODE", cmp.Or(w.Of, "NODE"))) + " docs/runbook.md: " + k.section + "."
	return api.Wrong{Cause: api.Cause{Code: w.Code, Message: i18n.Sentence(w.Message), Who: api.WhoOperator, Do: do}, Of: w.Of, Urgency: k.urgency, Since: request.MomentOrNil(w.Since)}
}
