package apiserver

import (
	"authd/api"
	"authd/cluster"
)

// A remedy must be enough to act on, because an alert shows it without the message. It is a label
// of a metric, so details that change belong in the message. SUBJECT stands for the issue's subject.

// usualRemedies has the remedy for the usual cause of each kind of issue.
var usualRemedies = map[api.IssueKind]string{
	api.IssueNodeDown: "On SUBJECT, run: systemctl restart authd-dns. If that does not help, check the firewalls. " +
		"For a long outage, switch it off and run: authd node set SUBJECT --down --reason REASON. " +
		"If it has moved, run: authd node set SUBJECT --address HOST:PORT. " +
		"If it will not return, run: authd node delete SUBJECT",
	api.IssueNodeDiverged: "Stop authd on SUBJECT. On a healthy node, run: authd node add ADDRESS; then, with the " +
		"printed token, run on the stopped machine: authd join --replace. " +
		"If no leader remains, first choose which data to keep",
	api.IssueDiskFailing: "Enlarge each disk that is low, or free space on it. In the data directory, delete " +
		"nothing but set-aside. A node that a full disk has fenced then restarts by itself",
	api.IssueKEKUnavailable: "Do not restart SUBJECT. If its KEK file is missing or wrong, copy /etc/authd-dns/kek " +
		"from a healthy node, or the KEK's lines from the recovery file. The file needs the owner authd-dns and " +
		"mode 600. The node notices it by itself",
	api.IssueNodeFenced: "Fix the cause, which is usually the disk, and run on SUBJECT: systemctl restart authd-dns. " +
		"If that must wait, stop the node and run: authd node set SUBJECT --down --reason REASON",
	api.IssueConfigNotApplied: "If a web server has port 443 on SUBJECT, have it proxy the setup page. " +
		"Otherwise, stop the program that has a port of the node, or correct what this reports there: " +
		"authd serve --check --config /etc/authd-dns/authd.toml. Then run: systemctl restart authd-dns",
	api.IssueNodeNotServing: "On SUBJECT, stop the program that has the DNS port. If there is none, correct " +
		"dns.listen in authd.toml, and run: systemctl restart authd-dns",
	api.IssueNoLeader: "First check the status on each node. If one has a leader, repair the network between them. " +
		"Otherwise, start a majority of the voters. If they are running at new addresses, run: " +
		"authd node set NODE --address HOST:PORT. If a majority is permanently lost, see: authd node recover --help",
	api.IssueClockWrong: "Compare the clock of SUBJECT with an independent source: timedatectl. " +
		"Correct it, and repair its time synchronization",
	api.IssueSecondaryBehind: "Start SUBJECT, and let it and the nodes reach each other on UDP and TCP port 53. " +
		"It must accept NOTIFY from every node. If its log shows a TSIG error, correct its clock, or reinstall its " +
		"configuration. For a long outage, stop it and run: authd nameserver set SUBJECT --down --reason REASON",
	api.IssueDelegationWrong: "Make the changes that this prints: authd zone check SUBJECT",
	api.IssueDNSChecksFailing: "On every node, name working resolvers that validate DNSSEC in dns_checks.resolvers " +
		"in authd.toml. Then restart the nodes one at a time",
	api.IssueSignerFailing: "On the mail server, run: systemctl restart authd-dns-agent; authd agent check. " +
		"Only if no mail server uses the token any more, run: authd token revoke SUBJECT",
	api.IssueUntrustedClient: "If that is your application, add its addresses to trusted_networks in agent.toml on " +
		"SUBJECT, and run there: systemctl restart authd-dns-agent. Never add an MX host or a tenant's machine. " +
		"If it is incoming mail, follow docs/how-to/mail-servers.md#postfix",
	api.IssueForwardedMail: "If that is your own mail, see docs/how-to/mail-servers.md#if-good-mail-comes-from-outside. " +
		"If it is incoming mail, follow docs/how-to/mail-servers.md#postfix",
	api.IssueUnknownDomain: "If that is a customer's domain, have your application ask authd before each message. " +
		"If it is yours, see docs/how-to/mail-servers.md#your-own-mail",
	api.IssueCredentialExpiring: "Add a token with the same role and options, which this shows: " +
		"authd token list -o json. When its program works with the new one, run: authd token revoke SUBJECT",
	api.IssueFallbackUnusable: "Repair what this reports for the address's domain: authd domain show DOMAIN; " +
		"or choose another address: authd pool set SUBJECT --fallback-address ADDRESS",
	api.IssueManyDomainsFailing: "List them: authd domain list --problem dkim_failing. " +
		"On each mail server, run: authd agent check. Then check the new key's record: authd domain verify DOMAIN. " +
		"If it is right and mail still fails, switch keys: authd domain rotate DOMAIN",
	api.IssueCompromisedKeys: "These keys are replaced and revoked automatically. " +
		"List the domains with: authd domain list --problem key_compromised",
	api.IssueStolenKeyCopies: "Ask the customers to delete their copies. " +
		"List them with: authd domain list --problem stolen_key_published",
	api.IssueRotationStalled: "Start the name server that lacks the keys, and let the nodes reach it on UDP and " +
		"TCP port 53. The rotations then continue by themselves",
	api.IssueBackupOverdue: "Save a backup: authd backup save FILE. " +
		"If the nightly backup is failing, check: systemctl status authd-dns-backup",
	api.IssueWebhookFailing: "See why: authd webhook list. To resume, run: " +
		"authd webhook replay SUBJECT. If nothing needs the events, run: authd webhook delete SUBJECT",
	api.IssueInstallIncomplete: "Do so before customers depend on the cluster", // the message has the step
}

// remediesByCause has the remedies for the other causes that nodes report.
var remediesByCause = map[cluster.Cause]string{
	cluster.CausePeerPortBlocked: "Open the peer port of SUBJECT to the other nodes, " +
		"and check peer.advertise in its authd.toml",
	cluster.CauseClone: "Stop authd on SUBJECT, and nowhere else: " +
		"systemctl stop authd-dns; systemctl disable authd-dns",
	cluster.CauseDeleted: "Stop authd on SUBJECT. To keep it stopped, run there: systemctl disable authd-dns. " +
		"To use the machine again, run on a healthy node: authd node add ADDRESS; then, with the printed token, " +
		"run on the stopped machine: authd join --replace",
	cluster.CauseNoMajority: "Start every node that is down. If all are up, choose which data to keep, " +
		"by comparing on each node: authd audit list. Then see: authd node recover --help",
	cluster.CauseTwoClusters: "First choose which data to keep, by comparing on both sides: authd audit list. " +
		"Stop all nodes of the other side, and replace each: authd node add ADDRESS; authd join --replace",
	cluster.CauseDiskStalled: "Repair the storage of SUBJECT. If you cannot, switch the machine off, and run: " +
		"authd node delete SUBJECT",
	cluster.CauseDiskDamaged: "Check that the disk of SUBJECT is mounted, and replace it if it has errors. " +
		"Then restart the node: systemctl restart authd-dns",
	cluster.CauseKEKCommand: "Do not restart SUBJECT. Repair the program that its keys.kek_command names. " +
		"The node retries by itself",
	cluster.CauseSealedCA: "If SUBJECT lacks the other nodes' KEK, copy /etc/authd-dns/kek from one of them. " +
		"Otherwise, copy their /var/lib/authd-dns/authority.pem to its /etc/authd-dns, with the owner authd-dns",
	cluster.CauseCatchingUp: "Wait while the applied index of SUBJECT rises. If it does not, start the other " +
		"nodes, and check the firewalls between them. Only if all reach each other and still elect no leader, " +
		"choose which data to keep. Then see: authd node recover --help",
	cluster.CauseClocksAhead: "Compare the clocks with an independent source: timedatectl. If they are wrong, " +
		"correct them. Only if they are right, save a backup, and see: authd node confirm-time --help",
	cluster.CauseClocksBehind: "Compare the clocks with an independent source: timedatectl. If they are wrong, " +
		"correct them. If they are right, just wait",
	cluster.CauseSigningSecondaryDown: "Repair SUBJECT within four days, or else turn DNSSEC off as in " +
		"docs/how-to/dnssec.md. Its signatures expire after a week",
	cluster.CauseZoneRefused: "Read in the log of SUBJECT why it refuses the zone. If its configuration is old, " +
		"reinstall it from: authd nameserver show SUBJECT --software all",
	cluster.CauseNotDelegated: "Check at the registrar that the domain has not expired and is not on hold. " +
		"Then enter the records that this prints: authd zone check SUBJECT",
	cluster.CauseNameServersSilent: "Open UDP and TCP port 53 of the name servers to the Internet. " +
		"Check that the registrar has their current addresses: authd zone check SUBJECT",
	cluster.CauseDeadAddress: "Give that name server only the addresses of running nodes: " +
		"authd nameserver set NAME ADDRESSES. Then update the registrar: authd zone check SUBJECT",
	cluster.CauseQueriesBlocked: "Let every node send queries to UDP and TCP port 53 of any address on the Internet",
	cluster.CauseManyRecordsBroken: "Look up some broken records from another network. If they are there, stop " +
		"whatever filters the nodes' queries. If not, the customers' DNS provider must act. " +
		"List the domains with: authd domain list --state verified",
	cluster.CauseChecksDelayed: "After you add many domains, just wait. Otherwise, set dns_checks.queries_per_second " +
		"in authd.toml to what the customers' DNS providers allow, and restart the nodes one at a time",
	cluster.CauseNodeCertificate: "Give SUBJECT the cluster's KEK, and a writable data directory. " +
		"It then renews its certificate by itself",
	cluster.CauseAPICertificate: "On SUBJECT, replace the files that api.cert_file and api.key_file name. " +
		"The node reloads them by itself",
	cluster.CauseCANeedsZone: "Delegate the platform zone as this prints: authd zone check. " +
		"The leader then gets the certificate by itself",
	cluster.CauseCAFailed: "Check that the nodes can reach the CA over HTTPS, that all name servers are up, " +
		"that every firewall admits the Internet to their port 53, and that your CAA records allow the CA. " +
		"The leader retries by itself. To use another CA, run: authd settings set --acme-directory URL",
	cluster.CauseKeyGenerator: "On SUBJECT, read why the key generator exited: journalctl -u authd-dns. " +
		"Then run: systemctl restart authd-dns",
	cluster.CauseKeyBacklog: "Repair any other issue of the leader first. Otherwise, just wait. " +
		"More processors on the leader make it faster. To list the domains that await their first key, run: " +
		"authd domain list --problem key_delayed",
	cluster.CauseUnexpected: "Repair any other issue first. If there is none, report a bug, " +
		"with the leader's log: journalctl -u authd-dns",
}

// The remedies for the other causes that [listIssues] finds itself.
const (
	remedyMarkedDown = "When SUBJECT is back and has caught up, run: authd node set SUBJECT --no-down. " +
		"If it will not return, run: authd node delete SUBJECT"
	remedyDemoNodeDown = "Restart it from the demo's data directory: authd serve --config SUBJECT.toml"
	remedyAskNode      = "Do not restart SUBJECT. For the cause and its remedy, run there: authd status"
	remedyCutOff       = "Let this node and the leader reach each other on the peer port. " +
		"If a node has moved, run: authd node set NODE --address HOST:PORT"
	remedyAdminToken = "Add another: authd token add --role admin. " +
		"As root on a node, that needs no token: --addr unix:DATA_DIR/api.sock"
	remedySharedToken = "Give each mail server a token of its own, as in docs/how-to/theft.md. " +
		"Revoke the shared one only when none uses it any more"
	remedyRevokedToken = "If the mail server is yours, give it a new token as in docs/how-to/theft.md, or stop its " +
		"agent. Otherwise the caller has a copy of the token, but gets no keys"
	remedyAskOthers = "Run authd status on the other nodes. If none has a leader, run on the mail server: " +
		"authd agent check"
	remedySecondSignature = "Repair what this reports for that domain: authd domain show DOMAIN; " +
		"or choose another domain: authd pool set SUBJECT --cosigning-domain DOMAIN"
	remedySuspensions = "See who suspended them: authd audit list --type tenant --within 24h; " +
		"lift a mistaken suspension with: authd tenant set --no-suspended TENANT. " +
		"After a deliberate one, the issue ends within a day"
	remedySlowEmergency = "This is taking too long, so repair any other issue first. " +
		"Then see what the emergency waits for: authd rotation list; authd rotation show ID"
	remedySharedKey = "Start an emergency for all domains that share the key, with the command that this prints: " +
		"authd status"
	remedyBackupCopy = "Repair the job or its copy command, and run it again: systemctl start authd-dns-backup. " +
		"If the job is retired, revoke its token: authd token revoke ID"
	remedyLocalBackupCopy = "Repair the copy command, and run this again on that node: " +
		"authd backup save FILE --copy-command COMMAND"
	remedyBackupKEK = "Keep both versions in the recovery file. When the status shows no more keys to re-encrypt, " +
		"run: authd backup save FILE"
)
