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
	runbookSection string // a heading in docs/how-to/runbook.md
	blockedTraffic trafficMask
	isClusterWide  bool // concerns the platform, not the node that reports it
}

// A trafficMask is a set of the kinds of traffic that should not be sent to a node with an issue.
type trafficMask uint8

const (
	blocksDNSTraffic trafficMask = 1 << iota
	blocksAPITraffic
)

// issueKinds describes all issue codes, except for token expiry and the codes that domains'
// problems share. The failure of a single node is not urgent: the other nodes still answer, and a
// partitioned node considers all others dead. Only an external monitor can tell how many nodes
// answer, so that is a separate alert.
var issueKinds = map[string]issueKind{
	"dns_not_serving": {
		api.UrgencySoon, "Check the node's log: journalctl -u authd-dns",
		"A node runs but does not answer DNS", blocksDNSTraffic, false,
	},
	"catching_up": {
		api.UrgencySoon, "Wait for the node to catch up",
		"A node runs but does not answer DNS", blocksDNSTraffic | blocksAPITraffic, false,
	},
	"node_fenced": {
		api.UrgencySoon, "Fix the cause, and restart the node: systemctl restart authd-dns",
		"A node is fenced", blocksDNSTraffic | blocksAPITraffic, false,
	},
	"node_diverged": {
		api.UrgencyNow, divergedRemedy,
		"A node has diverged", blocksDNSTraffic | blocksAPITraffic, false,
	},
	"node_marked_down": {api.UrgencySoon, "When the node is running again, run: authd node set NODE --no-down. If it will not return, run: authd node delete NODE", "A node is lost", blocksDNSTraffic, false},
	"node_unreachable": {api.UrgencySoon, "Start the node: systemctl start authd-dns. If it is running, check that the firewalls allow all nodes to connect to each other. For a long outage, run: authd node set NODE --down --reason \"...\". If it will not return, run: authd node delete NODE. If its address has changed, run: authd node set NODE --address HOST:PORT", "A node is lost", 0, false},

	"no_leader":                {api.UrgencySoon, "Start a majority of the voters. If they are running at new addresses, run: authd node set NODE --address HOST:PORT. If a majority is permanently lost, see: authd node recover --help", "Quorum is lost", 0, true},
	"inbound_peers_blocked":    {api.UrgencySoon, "Allow all nodes to connect to this node. Check the firewall and peer.advertise", "Quorum is lost", 0, false},
	"voting_suspended":         {api.UrgencySoon, "Wait for the node to catch up", "Quorum is lost", 0, false},
	"disk_failing":             {api.UrgencySoon, "Check the disk, and replace it if it is faulty", "A disk is stalled or corrupt", 0, false},
	"disk_space_low":           {api.UrgencySoon, "Free up space, or enlarge the disk", "A disk is full", 0, false},
	"clock_skew":               {api.UrgencySoon, "Correct the clock of NODE, and check that it is synchronized: timedatectl", "A clock is wrong", 0, false},
	"clock_jump_unconfirmed":   {api.UrgencyNow, "Compare the clocks with an independent source, and correct them if they are wrong", "A clock is wrong", 0, true},
	"peer_listen_failed":       {api.UrgencySoon, "Correct authd.toml, and restart the node", "The configuration is not applied", 0, false},
	"config_not_applied":       {api.UrgencySoon, "Correct any errors in authd.toml, and restart the node: systemctl restart authd-dns", "The configuration is not applied", 0, false},
	"node_certificate_missing": {api.UrgencyNow, "Give NODE the cluster's KEK. For the cause, run there: authd status", "A node has no certificate", blocksAPITraffic, false},
	"node_certificate_problem": {api.UrgencySoon, "Check the node's log for the cause: journalctl -u authd-dns", "A certificate expires", 0, false},
	"api_certificate_expiring": {api.UrgencySoon, replaceCertificateRemedy, "A certificate expires", 0, false},
	"api_certificate_expired":  {api.UrgencySoon, replaceCertificateRemedy, "A certificate expires", blocksAPITraffic, false},
	"acme_renewal_failed":      {api.UrgencySoon, "Fix the cause of the error. authd retries automatically", "ACME renewal fails", 0, true},
	"kek_unavailable":          {api.UrgencySoon, "Give this node the same KEK versions as the other nodes", "Keys cannot be decrypted or generated", blocksAPITraffic, false},
	"kek_file_invalid":         {api.UrgencySoon, "Copy the KEK file from another node", "Keys cannot be decrypted or generated", 0, false},
	"kek_command_failed":       {api.UrgencySoon, "Run the command as the node's user to see why it fails. The node keeps retrying", "Keys cannot be decrypted or generated", 0, false},
	"key_generation_failed":    {api.UrgencySoon, "Check the node's log: journalctl -u authd-dns", "Keys cannot be decrypted or generated", 0, false},
	"audit_log_write_failed":   {api.UrgencySoon, "Check the free space and the permissions of the data directory", "A disk is full", 0, false},
	"key_access_log_failed":    {api.UrgencySoon, "Check the free space and the permissions of the data directory", "A disk is full", 0, false},

	"zone_unresolvable": {
		api.UrgencySoon, "Show the records that the parent zone needs: authd zone check NODE",
		"The delegation is wrong", 0, true,
	},
	"zone_reachability_unknown": {
		api.UrgencyLater, "On a machine outside your network, run: dig +trace SOA NODE",
		"The delegation is wrong", 0, true,
	},
	"nameserver_address_stale": {
		api.UrgencySoon, "Point the name server at a running node: authd nameserver set NODE ADDRESS",
		"The delegation is wrong", 0, true,
	},
	"delegation_mismatch": {
		api.UrgencySoon, "Show the differences and how to fix them: authd zone check NODE",
		"The delegation is wrong", 0, true,
	},
	"rotation_stalled": {
		api.UrgencySoon,
		"If a name server is named, start it, or mark it down with authd node set NODE --down or authd nameserver set NAME --down",
		"A rotation is stuck", 0, true,
	},
	"task_stalled": {
		api.UrgencySoon, "Check the leader's log: journalctl -u authd-dns",
		"A rotation is stuck", 0, true,
	},
	"outbound_dns_blocked": {
		api.UrgencySoon,
		"Allow the node to send DNS queries to its resolvers and to the Internet, on UDP and TCP port 53",
		"New customers are not verified", 0, false,
	},
	"mass_dns_check_failure": {
		api.UrgencySoon,
		"Look up one domain's records from another network. " +
			"To confirm its failure at once, run: authd domain verify DOMAIN",
		"Many customers' records are missing", 0, true,
	},
	"resolvers_not_validating": {
		api.UrgencySoon, "Configure a working, DNSSEC-validating resolver in dns_checks.resolvers on each node",
		"The resolvers do not validate DNSSEC", 0, true,
	},
	"secondary_behind": {
		api.UrgencySoon, "Repair the secondary, or mark it down: authd nameserver set NODE --down",
		"A secondary is out of date", 0, true,
	},
	"dns_checks_delayed": {
		api.UrgencySoon, "Check that the leader can reach customers' name servers on port 53",
		"New customers are not verified", 0, true,
	},

	"too_few_nodes": {
		api.UrgencyLater, "Add nodes until there are three: authd node add ADDRESS",
		"A node is lost", 0, true,
	},
	"fallback_unusable": {
		api.UrgencySoon, "To find the cause, run authd domain show with the address's domain",
		"Mail from an address fails", 0, true,
	},
	"backup_overdue": {
		api.UrgencySoon,
		"Save a backup: authd backup save FILE. If the nightly backup is failing, check: " +
			"systemctl status authd-dns-backup",
		"Backup and restore", 0, true,
	},
	"backup_uses_old_kek": {
		api.UrgencySoon,
		"Add the new KEK version to the recovery file, and keep the old version. " +
			"When all keys have been re-encrypted, run: authd backup save FILE",
		"Rotate the key-encryption key", 0, true,
	},
	"compromised_keys": {
		api.UrgencySoon,
		"List the domains with authd domain list --problem key_compromised, and with --problem stolen_key_published",
		"A key was stolen", 0, true,
	},
	"new_key_failing_dkim": {
		api.UrgencySoon, "List the affected domains: authd domain list --problem dkim_failing",
		"Mail with a new key fails", 0, true,
	},
	"webhook_failing": {
		api.UrgencySoon, "Show the endpoint's recent responses: authd webhook list",
		"Issues and alerts", 0, true,
	},

	"signer_failing": {
		urgency: api.UrgencySoon,
		remedy: "Run on the mail server: authd agent check. If no server uses the token any more, run: " +
			"authd token revoke NODE",
		runbookSection: "A mail server has old keys",
	},
}

const divergedRemedy = "Stop authd on NODE. On a healthy node, run: authd node add ADDRESS; then, with the printed " +
	"token, run on the stopped machine: authd join --replace. If no leader remains, first choose which data to keep"

const replaceCertificateRemedy = "Replace the files at api.cert_file and api.key_file. The node reloads them automatically"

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
	remedy := i18n.ToSentence(strings.ReplaceAll(kind.remedy, "NODE", cmp.Or(issue.Subject, "NODE"))) + " See docs/how-to/runbook.md: " + kind.runbookSection + "."
	return api.Issue{Diagnosis: api.Diagnosis{Code: issue.Code, Message: i18n.ToSentence(issue.Message), Responsible: api.ResponsibleOperator, Remedy: remedy}, Subject: issue.Subject, Urgency: kind.urgency, Since: request.UnixTimeOrNil(issue.Since)}
}
