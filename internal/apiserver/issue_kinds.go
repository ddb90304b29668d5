package apiserver

import (
	"cmp"
	"strings"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
)

// An issueKind holds the fixed properties of an issue code.
type issueKind struct {
	urgency        api.Urgency
	remedy         string // "NODE" is replaced with the issue's subject
	runbookSection string // a heading in docs/runbook.md
	blockedTraffic trafficMask
	isClusterWide  bool // concerns the platform, not the node that reports it
}

// A trafficMask is a set of the kinds of traffic that should not be sent to a node with an issue.
type trafficMask uint8

const (
	blocksDNSTraffic trafficMask = 1 << iota
	blocksAPITraffic
)

// issueKinds describes all issue codes, except for token expiry and the codes that "authd check"
// also reports. The failure of a single node is not urgent: the other nodes still answer, and a
// partitioned node considers all others dead. Only an external monitor can tell how many nodes
// answer, so that is a separate alert.
var issueKinds = map[string]issueKind{
	"dns_not_serving":  {api.UrgencySoon, "Its log says more: journalctl -u authd-dns", "A node runs but does not answer DNS", blocksDNSTraffic, false},
	"catching_up":      {api.UrgencySoon, "Wait until it has caught up", "A node runs but does not answer DNS", blocksDNSTraffic | blocksAPITraffic, false},
	"not_a_member":     {api.UrgencySoon, "Add it again, or stop it for good", "A node runs but does not answer DNS", blocksDNSTraffic | blocksAPITraffic, false},
	"node_fenced":      {api.UrgencySoon, "If no new process takes over, restart it: systemctl restart authd-dns", "A node is fenced off", blocksDNSTraffic | blocksAPITraffic, false},
	"node_marked_down": {api.UrgencySoon, "Once it runs again: authd node mark-up NODE. If it never comes back: authd node delete NODE", "A node is lost", blocksDNSTraffic, false},
	"node_unreachable": {api.UrgencySoon, "Start it: systemctl start authd-dns. If it runs, check the firewalls: all nodes must be able to connect to each other. If it stays off: authd node mark-down NODE --reason \"...\". If it never comes back: authd node delete NODE", "A node is lost", 0, false},

	"no_leader":                {api.UrgencySoon, "Start a majority of the nodes that vote. If they run, and have new addresses, name one: authd node set-address NODE HOST:PORT", "Quorum is lost", 0, true},
	"inbound_peers_blocked":    {api.UrgencySoon, "Let all nodes connect to it: see the firewall, and peer.advertise", "Quorum is lost", 0, false},
	"voting_suspended":         {api.UrgencySoon, "Wait until it has caught up", "Quorum is lost", 0, false},
	"split_brain":              {api.UrgencyNow, "Stop the nodes of the old cluster", "Quorum is lost", 0, true},
	"disk_failing":             {api.UrgencySoon, "Check the disk, and replace it", "A disk hangs", 0, false},
	"disk_space_low":           {api.UrgencySoon, "Free some space, or make the disk larger", "A disk is full", 0, false},
	"state_diverged":           {api.UrgencyNow, "This says which node is wrong: authd status --check-consistency", "The state check found a difference", 0, false},
	"memory_corrupted":         {api.UrgencySoon, "Test the machine's memory", "The state check found a difference", 0, false},
	"clock_skew":               {api.UrgencySoon, "Correct the clock", "A clock is wrong", 0, false},
	"peer_listen_failed":       {api.UrgencySoon, "Correct authd.toml, and restart the node", "A configuration has no effect", 0, false},
	"config_not_applied":       {api.UrgencySoon, "Correct authd.toml: systemctl reload authd-dns", "A configuration has no effect", 0, false},
	"node_certificate_problem": {api.UrgencySoon, "See why it was not renewed", "A certificate expires", 0, false},
	"api_certificate_expiring": {api.UrgencySoon, replaceCertificateRemedy, "A certificate expires", 0, false},
	"api_certificate_expired":  {api.UrgencySoon, replaceCertificateRemedy, "A certificate expires", blocksAPITraffic, false},
	"acme_renewal_failed":      {api.UrgencySoon, "See what the CA wants", "There is no new certificate", 0, true},
	"kek_unavailable":          {api.UrgencySoon, "Give it the key-encryption keys that the other nodes have", "Keys cannot be opened, or made", blocksAPITraffic, false},
	"kek_file_invalid":         {api.UrgencySoon, "Copy the file kek from another node", "Keys cannot be opened, or made", 0, false},
	"kek_command_failed":       {api.UrgencySoon, "Run the command as the node's user to see why it fails. The node keeps retrying", "Keys cannot be opened, or made", 0, false},
	"key_generation_failed":    {api.UrgencySoon, "Its log says more: journalctl -u authd-dns", "Keys cannot be opened, or made", 0, false},
	"audit_log_write_failed":   {api.UrgencySoon, "See the disk", "A disk is full", 0, false},
	"key_usage_write_failed":   {api.UrgencySoon, "See the disk", "A disk is full", 0, false},
	"key_access_log_failed":    {api.UrgencySoon, "See the disk", "A disk is full", 0, false},

	"zone_unresolvable":             {api.UrgencySoon, "This says what the parent zone must have: authd zone show NODE", "The registrar has old addresses", 0, true},
	"zone_reachability_unknown":     {api.UrgencyLater, "Type this on a machine outside your network: authd check --external NODE", "The registrar has old addresses", 0, true},
	"nameserver_address_stale":      {api.UrgencySoon, "Give it the address of a node that runs: authd nameserver set NODE ADDRESS", "The registrar has old addresses", 0, true},
	"delegation_mismatch":           {api.UrgencySoon, "This says which side to change: authd zone show NODE", "The registrar has old addresses", 0, true},
	"rotation_blocked":              {api.UrgencySoon, "Start the server that new keys wait for, or declare it off: authd node mark-down, authd nameserver mark-down", "A rotation is stuck", 0, true},
	"task_stalled":                  {api.UrgencySoon, "Read the leader's log: journalctl -u authd-dns. If the wait has a time limit, authd then continues with what it knows", "A rotation is stuck", 0, true},
	"outbound_dns_blocked":          {api.UrgencySoon, "Let it send DNS queries to the Internet, to port 53 over UDP and TCP", "New customers are not verified", 0, false},
	"mass_dns_check_failure":        {api.UrgencySoon, "Check the resolvers. If the records are really gone: authd domain confirm-missing", "Many customers' records are gone", 0, true},
	"resolvers_not_validating":      {api.UrgencySoon, "Give the nodes a resolver that checks DNSSEC", "The resolvers do not check DNSSEC", 0, true},
	"secondary_behind":              {api.UrgencySoon, "Repair it, or declare it off: authd nameserver mark-down NODE", "A secondary lacks changes", 0, true},
	"mail_server_uses_retired_keys": {api.UrgencySoon, "Reload its keys: authd agent check says what is wrong there", "A mail server has old keys", 0, true},
	"dns_checks_delayed":            {api.UrgencySoon, "See whether this node reaches customers' name servers, at port 53", "New customers are not verified", 0, true},
	"mail_server_uses_revoked_keys": {api.UrgencyNow, "Reload its keys: authd agent check says what is wrong there", "A mail server has old keys", 0, true},

	"too_few_nodes":                   {api.UrgencyLater, "Add machines until there are three: authd node add ADDRESS", "A node is lost", 0, true},
	"backup_overdue":                  {api.UrgencySoon, "Save one: authd backup save FILE. If the nightly one fails, this says why: systemctl status authd-dns-backup", "Backup and restore", 0, true},
	"backup_uses_old_kek":             {api.UrgencySoon, "Add the new version to the recovery file, and keep the old one there. When all keys have the new version: authd backup save FILE", "A new key-encryption key", 0, true},
	"emergency_rotation_stalled":      {api.UrgencyNow, "This says what each waits for: authd rotation show --domains --outcome waiting NODE", "A rotation is stuck", 0, true},
	"rotation_paused":                 {api.UrgencySoon, "Continue it: authd rotation resume NODE", "A rotation is stuck", 0, true},
	"compromised_keys":                {api.UrgencySoon, "This says for each domain why, and until when: authd list --compromised", "A key was stolen", 0, true},
	"rotation_needs_customer_records": {api.UrgencyLater, "Ask the customers to add them: authd rotation show --domains --outcome waiting NODE", "A rotation is stuck", 0, true},
	"new_key_failing_dkim":            {api.UrgencySoon, "This names all of them: authd list --dkim-failing", "Mail with a new key fails", 0, true},
	"webhook_failing":                 {api.UrgencySoon, "This says what the receiver answered: authd webhook show NODE", "What is wrong", 0, true},
	"mail_server_inactive":            {api.UrgencySoon, "Start it, or its agent: authd agent check. If it is gone, authd forgets it within a week", "A mail server has old keys", 0, true},
}

const replaceCertificateRemedy = "Replace the files api.cert_file and api.key_file. The node reads them again by itself"

// toAPIIssue adds the urgency and the remedy to an issue that the given node reported.
func toAPIIssue(issue cluster.Issue, nodeID string) api.Issue {
	kind, ok := issueKinds[issue.Code]
	if !ok {
		// A node with a newer release reported it.
		kind = issueKind{urgency: api.UrgencySoon, remedy: "Upgrade all nodes", runbookSection: "Upgrade"}
	}
	if issue.BreaksMail {
		kind.urgency = api.UrgencyNow
	}
	if issue.Subject == "" && !kind.isClusterWide {
		issue.Subject = nodeID
	}
	remedy := i18n.ToSentence(strings.ReplaceAll(kind.remedy, "NODE", cmp.Or(issue.Subject, "NODE"))) + " docs/runbook.md: " + kind.runbookSection + "."
	return api.Issue{Diagnosis: api.Diagnosis{Code: issue.Code, Message: i18n.ToSentence(issue.Message), Responsible: api.ResponsibleOperator, Remedy: remedy}, Subject: issue.Subject, Urgency: kind.urgency, Since: request.UnixTimeOrNil(issue.Since)}
}
