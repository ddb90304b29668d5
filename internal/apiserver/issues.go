package apiserver

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
)

// An issueTracker builds the list of the platform's issues. It is the single source for everything
// that displays them.
//
// It combines the issues that each node detects about itself (package cluster), those that only the
// leader can detect (package leader), and those that follow from the replicated state. [issueKinds]
// defines the urgency and the remedy for each code.
type issueTracker struct {
	replica interface {
		State() state.State
		Leader() string
		Issues() []cluster.Issue
	}
	health  *healthChecker
	members nodes.Members
	nodeID  string // the local node
	now     func() time.Time

	mu       sync.Mutex // guards the fields below
	cachedAt time.Time
	cached   []api.Issue
}

func (tr *issueTracker) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "list-issues", Method: http.MethodGet, Path: "/v1/issues", Tags: []string{"Operations"},
		Summary: "List operational issues, most urgent first",
	}, func(ctx context.Context, _ *struct{}) (*struct{ Body api.IssueList }, error) {
		return &struct{ Body api.IssueList }{api.IssueList{Items: tr.listAll(ctx)}}, nil
	})
}

// newIssuef returns an issue that is derived from the replicated state. since is in Unix seconds,
// or 0 if it is unknown.
func newIssuef(code, subject string, since int64, format string, args ...any) api.Issue {
	return toAPIIssue(cluster.Issue{Code: code, Subject: subject, Since: since, Message: fmt.Sprintf(format, args...)}, "")
}

const (
	// maxNamesPerIssue limits the names in an issue that affects many domains or tenants.
	maxNamesPerIssue = 3
	// maxDomainsScannedPerIssue limits the domains examined to find those names, because a metrics
	// scrape must not scan a million domains.
	maxDomainsScannedPerIssue = 10_000
)

// formatCountWithNames formats a count followed by the first few names, such as "12 domains
// (a.example, b.example, c.example, …)".
func formatCountWithNames(n int, noun string, names []string) string {
	names = slices.Clone(names[:min(len(names), maxNamesPerIssue)])
	if len(names) == 0 {
		return i18n.FormatCount(n, noun)
	} else if n > len(names) {
		names = append(names, "…")
	}
	return i18n.FormatCount(n, noun) + " (" + strings.Join(names, ", ") + ")"
}

// describeDomains is like [formatCountWithNames] for the n domains in seq that satisfy match.
func describeDomains(n int, seq iter.Seq[*state.Domain], match func(*state.Domain) bool) string {
	var names []string
	scanned := 0
	for d := range seq {
		if match(d) {
			names = append(names, d.Name.Host())
		}
		scanned++
		if len(names) == min(n, maxNamesPerIssue) || scanned == maxDomainsScannedPerIssue {
			break
		}
	}
	return formatCountWithNames(n, "domain", names)
}

// checkUpToDate returns an error if this node may lack the newest domains. Tenants' mail servers
// see the error, so it omits the issue's message, which can name nodes and addresses.
func (tr *issueTracker) checkUpToDate() error {
	for _, issue := range tr.replica.Issues() {
		if issueKinds[issue.Code].blockedTraffic&blocksAPITraffic != 0 && issue.Subject == "" || issue.Code == "no_leader" {
			return fmt.Errorf("authd status reports %s", issue.Code)
		}
	}
	return nil
}

// localNodeIssues returns the issues that the local node has detected.
func (tr *issueTracker) localNodeIssues() (list []api.Issue) {
	for _, issue := range append(tr.health.localIssues(), tr.replica.Issues()...) {
		list = append(list, toAPIIssue(issue, tr.nodeID))
	}
	return list
}

// listAll returns all issues, the most urgent first, and caches the result. It queries every node,
// which takes at most a second.
func (tr *issueTracker) listAll(ctx context.Context) []api.Issue {
	st := tr.replica.State()
	members := tr.members.Status(ctx)
	list := slices.Concat(memberIssues(st, members, tr.replica.Leader()), suspendedTenantIssues(st),
		sendingIssues(st, tr.now()), expiringTokenIssues(st, tr.now()), compromisedKeyIssues(st, tr.now()),
		backgroundJobIssues(st), redundancyIssues(st, members, tr.now()), signerIssues(st, members, tr.now().Unix()))
	if !slices.ContainsFunc(members, func(m cluster.MemberStatus) bool { return m.ID == tr.nodeID }) {
		// This node is waiting for the cluster's data, or has been deleted.
		list = append(list, tr.localNodeIssues()...)
	}
	seen := map[[2]string]bool{}
	list = slices.DeleteFunc(list, func(issue api.Issue) bool {
		key := [2]string{issue.Code, issue.Subject}
		isDuplicate := seen[key]
		seen[key] = true
		return isDuplicate
	})
	urgencies := []api.Urgency{api.UrgencyNow, api.UrgencySoon, api.UrgencyLater}
	slices.SortStableFunc(list, func(a, b api.Issue) int {
		return slices.Index(urgencies, a.Urgency) - slices.Index(urgencies, b.Urgency)
	})
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for i := range list {
		// An issue without a start time dates from when this node first listed it.
		if issue := &list[i]; issue.Since == nil {
			issue.Since = request.UnixTimeOrNil(tr.now().Unix())
			if i := slices.IndexFunc(tr.cached, func(other api.Issue) bool { return other.Code == issue.Code && other.Subject == issue.Subject }); i >= 0 {
				issue.Since = tr.cached[i].Since
			}
		}
	}
	tr.cached, tr.cachedAt = list, tr.now()
	return list
}

// issueCacheTTL is how long frequent callers reuse the list of issues.
const issueCacheTTL = 10 * time.Second

// listCached is like listAll, but reuses a result that is younger than [issueCacheTTL].
func (tr *issueTracker) listCached(ctx context.Context) []api.Issue {
	tr.mu.Lock()
	cached, fresh := tr.cached, tr.now().Sub(tr.cachedAt) < issueCacheTTL
	tr.mu.Unlock()
	if fresh {
		return cached
	}
	return tr.listAll(ctx)
}

// listForMetrics returns the issues to export as metrics. The leader exports all issues, and a
// follower only its own, so that a lagging node does not export stale issues about the platform.
func (tr *issueTracker) listForMetrics() (list []api.Issue) {
	list = tr.localNodeIssues()
	if tr.replica.Leader() != tr.nodeID {
		return slices.DeleteFunc(list, func(issue api.Issue) bool { return issue.Subject != tr.nodeID })
	}
	ctx, cancel := context.WithTimeout(context.Background(), request.PeerQueryTimeout)
	defer cancel()
	for _, issue := range tr.listCached(ctx) {
		if !slices.ContainsFunc(list, func(other api.Issue) bool { return other.Code == issue.Code && other.Subject == issue.Subject }) {
			list = append(list, issue)
		}
	}
	return list
}

// memberIssues returns the issues that the members report, and an issue for each unresponsive
// member.
func memberIssues(st state.State, members []cluster.MemberStatus, leader string) (list []api.Issue) {
	for _, s := range members {
		for _, issue := range s.Issues {
			if issue.Code != "no_leader" || leader == "" {
				list = append(list, toAPIIssue(issue, s.ID))
			}
		}
	}
	for _, s := range members {
		if _, down := st.Nodes().MarkedDown(s.ID); !down && !s.Healthy && !s.Joining && len(s.Issues) == 0 {
			list = append(list, toAPIIssue(cluster.Issue{Code: "node_unreachable", Subject: s.ID, Message: fmt.Sprintf("%s is unreachable at %s", s.ID, s.Address)}, ""))
		}
	}
	for i := range list {
		issue := &list[i]
		if issue.Code == "node_unreachable" || issue.Code == "node_marked_down" {
			issue.Message += quorumAdvice(st, members, issue.Subject)
		}
		if issue.Code == "node_unreachable" && st.Settings().VerificationDisabled {
			// The cluster is run by "authd dev".
			issue.Remedy = "Restart it from the demo's data directory: authd serve --config " + issue.Subject + ".toml"
		}
	}
	return list
}

// quorumAdvice returns a sentence about how the absence of the given node affects the quorum. It
// returns "" if the node is not a voter or there is nothing to advise.
func quorumAdvice(st state.State, members []cluster.MemberStatus, absentID string) string {
	voters := 0
	healthyVoters := 0
	isVoter := false
	successor := ""
	for _, s := range members {
		if s.Voter {
			voters++
		}
		switch {
		case s.ID == absentID:
			isVoter = s.Voter
		case s.Healthy && s.Voter:
			healthyVoters++
		case s.Healthy && !st.Nodes().IsPermanentNonvoter(s.ID):
			successor = cmp.Or(successor, s.ID)
		}
	}
	switch spare := healthyVoters - (voters/2 + 1); {
	case !isVoter || spare < 0:
		// Without a quorum, the node cannot be removed.
		return ""
	case successor != "":
		return " If you delete it, " + successor + " becomes a voter."
	case spare == 0:
		return " If one more voter fails, the cluster loses its quorum and rejects all changes. Add a node before you delete this one."
	}
	return ""
}

// Platforms suspend spammers every day, but suspending a tenth of all domains in use is probably a
// mistake. A suspension is an issue if it affects at least 1/massSuspensionDivisor of those
// domains, and at least minMassSuspensionDomains.
const (
	massSuspensionDivisor    = 10
	minMassSuspensionDomains = 10
)

// suspendedTenantIssues returns an issue for each suspended tenant with a large share of the
// domains in use, and one more if the other suspended tenants together have such a share.
func suspendedTenantIssues(st state.State) (list []api.Issue) {
	inUse := st.DomainCountInState(state.DomainVerified)
	isMassSuspension := func(n int) bool { return n >= minMassSuspensionDomains && n*massSuspensionDivisor >= inUse }
	var others []string
	total := 0
	for t := range st.Accounts().Tenants("") {
		if n := t.DomainCount - t.UnprovenDomainCount; t.Suspended && isMassSuspension(n) {
			description := describeDomains(n, st.DomainsOfTenant(t.ID, state.ID{}), func(d *state.Domain) bool { return d.State != state.DomainPending })
			diagnosis := request.Diagnosisf(api.CodeTenantSuspended, api.ResponsibleOperator,
				"To lift the suspension, run: authd tenant set --no-suspended "+t.ID,
				"Tenant %s is suspended, so applications must reject mail from %s.", t.ID, description)
			list = append(list, api.Issue{Diagnosis: *diagnosis, Subject: t.ID, Urgency: api.UrgencyNow})
		} else if t.Suspended && n > 0 {
			others, total = append(others, t.ID), total+n
		}
	}
	if isMassSuspension(total) {
		diagnosis := request.Diagnosisf("tenant_suspended", api.ResponsibleOperator, "To resume a tenant, run: authd tenant set --no-suspended TENANT",
			"%s are suspended, so applications must reject mail from %s.", formatCountWithNames(len(others), "tenant", others), i18n.FormatCount(total, "domain"))
		list = append(list, api.Issue{Diagnosis: *diagnosis, Urgency: api.UrgencyNow})
	}
	return list
}

// maxCountedCompromisedDomains limits the domains with compromised keys that are examined and
// counted.
const maxCountedCompromisedDomains = 1000

// compromisedKeyIssues returns a single issue for all compromised keys that still verify. It pages
// an operator once they have outlasted the promised time.
func compromisedKeyIssues(st state.State, now time.Time) []api.Issue {
	s := st.SummarizeExposures(request.ClusterTime(st, now), maxCountedCompromisedDomains)
	if !s.Exposed() {
		return nil
	}
	var subjects []string
	if len(s.Domains) > 0 {
		var names []string
		for _, d := range s.Domains[:min(len(s.Domains), maxNamesPerIssue)] {
			names = append(names, d.Name.Host())
		}
		subject := formatCountWithNames(len(s.Domains), "domain", names)
		if s.HasMore {
			subject = "more than " + subject
		}
		subjects = append(subjects, subject)
	}
	if s.Marking {
		subjects = append(subjects, "the domains that an emergency rotation has not processed yet")
	}
	if len(subjects) == 0 {
		subjects = append(subjects, "domains whose old records are still cached")
	}
	issue := newIssuef("compromised_keys", "", 0, "receivers may still accept compromised keys of %s. %s",
		strings.Join(subjects, " and of "), domains.DescribeExposureEnd(s.Until, s.HasPasted))
	issue.ExpectedEndAt = request.UnixTimeOrNil(s.Until)
	if s.Overdue {
		issue.Urgency = api.UrgencyNow
	}
	return []api.Issue{issue}
}

// backgroundJobIssues returns the issues for failing webhooks, and for new keys whose mail fails.
func backgroundJobIssues(st state.State) (list []api.Issue) {
	for _, hook := range st.Accounts().Webhooks() {
		if status := hook.State(); status != "ok" {
			list = append(list, newIssuef("webhook_failing", hook.ID, hook.FailingSince, "event deliveries to %s have failed. The webhook is %s", hook.DisplayURL(), status))
		}
	}
	const maxFailingDomains = 1000
	if n := st.CountDomainsWithFailingMail(true, maxFailingDomains); n > 0 {
		description := describeDomains(n, st.DomainsWithFailingMail(state.ID{}), func(d *state.Domain) bool { _, isNew, ok := st.KeyWithFailingMail(d); return ok && isNew })
		list = append(list, newIssuef("new_key_failing_dkim", "", 0, "mail from %s has been failing DKIM at receivers since a new key was activated", description))
	}
	return list
}

// maxBackupAge is the age at which the last backup becomes an issue. Backups are saved nightly.
const maxBackupAge = 30 * time.Hour

// redundancyIssues returns issues for too few nodes and for missing or outdated backups, which the
// operator should resolve before customers depend on the cluster.
func redundancyIssues(st state.State, members []cluster.MemberStatus, now time.Time) (list []api.Issue) {
	switch len(members) {
	case 0:
		return nil // this node has no data yet
	case 1:
		list = append(list, newIssuef("too_few_nodes", "", 0, "the cluster has only one node. If it goes down, receivers cannot verify your customers' mail"))
	case 2:
		voter := members[max(0, slices.IndexFunc(members, func(s cluster.MemberStatus) bool { return s.Voter }))]
		list = append(list, newIssuef("too_few_nodes", "", 0, "the cluster has only two nodes. If %s goes down, DNS keeps working, but no changes can be made", voter.ID))
	}
	switch last := slices.MaxFunc(members, func(a, b cluster.MemberStatus) int { return a.LastBackupAt.Compare(b.LastBackupAt) }); {
	case last.LastBackupAt.IsZero():
		// This also happens if the node that saved the backups is lost.
		issue := newIssuef("backup_overdue", "", 0, "no running node has a record of a backup")
		if st.Settings().VerificationDisabled || st.DomainCountInState(state.DomainVerified) == 0 {
			issue.Urgency = api.UrgencyLater // no customer depends on the cluster yet
		}
		list = append(list, issue)
	case now.Sub(last.LastBackupAt) >= maxBackupAge:
		list = append(list, newIssuef("backup_overdue", "", last.LastBackupAt.Add(maxBackupAge).Unix(), "the last backup was saved on %s", last.LastBackupAt.UTC().Format(time.DateOnly)))
	case last.OldestBackupKEKVersion == 0 && st.KEKVersion() != 0:
		list = append(list, newIssuef("backup_uses_old_kek", "", 0, "the last backup may require an earlier version of the key-encryption key (KEK); the current version is %d", st.KEKVersion()))
	case st.KEKVersion() != 0 && last.OldestBackupKEKVersion != st.KEKVersion():
		list = append(list, newIssuef("backup_uses_old_kek", "", 0, "the last backup requires version %d of the key-encryption key (KEK), but the current version is %d", last.OldestBackupKEKVersion, st.KEKVersion()))
	}
	return list
}

// tokenExpiryWarningPeriod is how long before its expiry the last token for a purpose becomes an
// issue.
const tokenExpiryWarningPeriod = 14 * 24 * time.Hour

// expiringTokenIssues returns an issue for each purpose whose last token expires soon or has
// recently expired. A purpose is administration, or one of the platform's programs, such as a mail
// server. A token is ignored if a later one exists for the same purpose. A program's token that was
// issued for at most two weeks is ignored too, because its creator expects the expiry.
func expiringTokenIssues(st state.State, now time.Time) (list []api.Issue) {
	latest := map[string]*accounts.AccessToken{}
	for t := range st.Accounts().Tokens() {
		purpose := string(t.Role)
		if t.Role != accounts.RoleAdmin {
			purpose += " " + t.Note + " " + t.Tenant + " " + strings.Join(t.Pools, " ")
		}
		if prev := latest[purpose]; prev == nil || prev.ExpiresAt != 0 && (t.ExpiresAt == 0 || t.ExpiresAt > prev.ExpiresAt) {
			latest[purpose] = t
		}
	}
	for _, t := range latest {
		expiry := time.Unix(t.ExpiresAt, 0)
		if t.ExpiresAt == 0 || expiry.Sub(now) >= tokenExpiryWarningPeriod {
			continue
		}
		when := "expires on "
		if !expiry.After(now) {
			when = "expired on "
		}
		when += expiry.UTC().Format(time.DateOnly)
		diagnosis := request.Diagnosisf("token_expiring", api.ResponsibleOperator, "Add a new token: authd token add --role admin (as root on a node: --addr unix:DATA_DIR/api.sock). Then revoke the old one.", "The last admin token %s.", when)
		if t.Role != accounts.RoleAdmin {
			if t.ExpiresAt-t.CreatedAt <= int64(tokenExpiryWarningPeriod.Seconds()) || now.Sub(expiry) >= tokenExpiryWarningPeriod {
				continue
			}
			label := t.ID
			if t.Note != "" {
				label += " (" + t.Note + ")"
			}
			diagnosis = request.Diagnosisf("token_expiring", api.ResponsibleOperator, "Add a new token and configure its client to use it: authd token add --role "+string(t.Role), "Token %s %s.", label, when)
		}
		list = append(list, api.Issue{Diagnosis: *diagnosis, Subject: t.ID, Urgency: api.UrgencySoon})
	}
	slices.SortFunc(list, func(a, b api.Issue) int { return cmp.Compare(a.Subject, b.Subject) })
	return list
}
