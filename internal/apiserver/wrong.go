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
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/internal/i18n"
)

// wrongs is the one list of what is wrong with the platform. Whatever shows that something is wrong takes it from here.
//
// What a node knows of itself is in Wrong of the package cluster, and what only the leader can see in Wrong of internal/leader. Here is what
// follows from the replicated data. wrong_kinds.go says for each code how urgent it is, and what to do.
type wrongs struct {
	replica interface {
		State() state.State
		Leader() string
		Issues() []cluster.Issue
	}
	health  *health
	nodes   nodes.Members
	signers func(context.Context) (list []keyusage.SignerStatus, silent []string)
	node    string // this one
	now     func() time.Time

	mu     sync.Mutex // guards what follows
	listed time.Time
	last   []api.Issue
}

func (h *wrongs) Register(to *request.Routes) {
	request.Register(to, huma.Operation{
		OperationID: "list-wrong", Method: http.MethodGet, Path: "/v1/wrong", Tags: []string{"Operating"},
		Summary: "List what is wrong with the platform, the most urgent first",
	}, request.AccessRead, func(ctx context.Context, _ *struct{}) (*struct{ Body api.IssueList }, error) {
		return &struct{ Body api.IssueList }{api.IssueList{Items: h.list(ctx)}}, nil
	})
}

// entry is something that follows from the replicated data. since is 0 if it is not known.
func entry(code, of string, since int64, format string, args ...any) api.Issue {
	return known(cluster.Issue{Code: code, Subject: of, Since: since, Message: fmt.Sprintf(format, args...)}, "")
}

const (
	// maxNames is how many names an entry has of many domains or tenants with one cause.
	maxNames = 3
	// maxWalked bounds the search for these names: a scrape must not walk a million domains.
	maxWalked = 10_000
)

// named counts things, and names the first ones: "12 domains (a.example, b.example, c.example, …)".
func named(n int, what string, names []string) string {
	if names = slices.Clone(names[:min(len(names), maxNames)]); len(names) == 0 {
		return i18n.FormatCount(n, what)
	} else if n > len(names) {
		names = append(names, "…")
	}
	return i18n.FormatCount(n, what) + " (" + strings.Join(names, ", ") + ")"
}

// namedDomains is named for the n domains of a list that pass a test.
func namedDomains(n int, all iter.Seq[*state.Domain], is func(*state.Domain) bool) string {
	var names []string
	walked := 0
	for d := range all {
		if is(d) {
			names = append(names, d.Name.Host())
		}
		if walked++; len(names) == min(n, maxNames) || walked == maxWalked {
			break
		}
	}
	return named(n, "domain", names)
}

// behind says why this node may not know the newest domains. Empty: it knows them.
func (h *wrongs) behind() string {
	for _, w := range h.replica.Issues() {
		if wrongKinds[w.Code].blocks&blocksAPI != 0 && w.Subject == "" || w.Code == "leader" {
			return w.Code + ": " + w.Message
		}
	}
	return ""
}

// here is what is wrong with this node.
func (h *wrongs) here() (list []api.Issue) {
	for _, w := range append(h.health.wrong(), h.replica.Issues()...) {
		list = append(list, known(w, h.node))
	}
	return list
}

// list asks all nodes, which takes a second at most.
func (h *wrongs) list(ctx context.Context) []api.Issue {
	m, all := h.replica.State(), h.nodes.Status(ctx)
	list := slices.Concat(ofNodes(m, all, h.replica.Leader()), signing.VendorAccountIssues(m, h.now().Unix()), ofTenants(m), ofTokens(m, h.now()), ofCompromisedKeys(m, h.now()), ofWork(m, h.now().Unix()), lacking(m, all, h.now()), h.ofMailServers(ctx, m))
	seen := map[[2]string]bool{}
	list = slices.DeleteFunc(list, func(w api.Issue) bool {
		key := [2]string{w.Code, w.Subject}
		again := seen[key]
		seen[key] = true
		return again
	})
	urgencies := []string{api.UrgencyNow, api.UrgencySoon, api.UrgencyLater}
	slices.SortStableFunc(list, func(a, b api.Issue) int {
		return slices.Index(urgencies, a.Urgency) - slices.Index(urgencies, b.Urgency)
	})
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range list { // if nobody knows when it began, it dates from when this node first listed it
		if w := &list[i]; w.Since == nil {
			w.Since = request.UnixTimeOrNil(h.now().Unix())
			if at := slices.IndexFunc(h.last, func(o api.Issue) bool { return o.Code == w.Code && o.Subject == w.Subject }); at >= 0 {
				w.Since = h.last[at].Since
			}
		}
	}
	h.last, h.listed = list, h.now()
	return list
}

// listedFor is how long the list is good for what asks often.
const listedFor = 10 * time.Second

// lately is the list of the last seconds.
func (h *wrongs) lately(ctx context.Context) []api.Issue {
	h.mu.Lock()
	last, fresh := h.last, h.now().Sub(h.listed) < listedFor
	h.mu.Unlock()
	if fresh {
		return last
	}
	return h.list(ctx)
}

// measured is for the metrics: what is wrong with this node, and on the leader all. So each thing is there once, and nothing comes from a
// node that lags behind.
func (h *wrongs) measured() (list []api.Issue) {
	list = h.here()
	if h.replica.Leader() != h.node {
		return slices.DeleteFunc(list, func(w api.Issue) bool { return w.Subject != h.node })
	}
	ctx, cancel := context.WithTimeout(context.Background(), request.PeerQueryTimeout)
	defer cancel()
	for _, w := range h.lately(ctx) {
		if !slices.ContainsFunc(list, func(o api.Issue) bool { return o.Code == w.Code && o.Subject == w.Subject }) {
			list = append(list, w)
		}
	}
	return list
}

// lost says why receivers find no customer's records; nil: they do, as far as anybody knows.
func (h *wrongs) lost(ctx context.Context) (why *api.Diagnosis) {
	list := h.lately(ctx)
	for p := range h.replica.State().PlatformConfig().AllZones() {
		if p.Internal {
			continue // other customers' records do not point into it
		}
		at := slices.IndexFunc(list, func(w api.Issue) bool {
			return w.Code == "zone_not_found" && w.Subject == p.Apex.Host() && w.Urgency == api.UrgencyNow
		})
		if at < 0 {
			return nil // customers' records point into two zones, and one is enough
		}
		why = new(list[at].Diagnosis)
	}
	return why
}

// ofNodes is what nodes say, and which ones say nothing.
func ofNodes(m state.State, all []cluster.MemberStatus, leader string) (list []api.Issue) {
	for _, s := range all {
		for _, w := range s.Issues {
			if w.Code != "leader" || leader == "" {
				list = append(list, known(w, s.ID))
			}
		}
	}
	for _, s := range all {
		if _, off := m.Nodes().MarkedDown(s.ID); !off && !s.Healthy && !s.Joining && len(s.Issues) == 0 {
			list = append(list, known(cluster.Issue{Code: "node_silent", Subject: s.ID, Message: fmt.Sprintf("%s does not answer at %s", s.ID, s.Address)}, ""))
		}
	}
	for i := range list {
		w := &list[i]
		if w.Code == "node_silent" || w.Code == "node_off" {
			w.Message += votesWithout(m, all, w.Subject)
		}
		if w.Code == "node_silent" && m.Settings().VerificationDisabled { // authd dev runs it
			w.Remedy = "Start it again, as the demonstration says: authd serve --config DIR/" + w.Subject + ".toml"
		}
	}
	return list
}

// votesWithout says what it costs that a node is away, if it votes.
func votesWithout(m state.State, all []cluster.MemberStatus, away string) string {
	voters, answer, votes, next := 0, 0, false, ""
	for _, s := range all {
		if s.Voter {
			voters++
		}
		switch {
		case s.ID == away:
			votes = s.Voter
		case s.Healthy && s.Voter:
			answer++
		case s.Healthy && !m.Nodes().IsPermanentNonvoter(s.ID):
			next = cmp.Or(next, s.ID)
		}
	}
	switch spare := answer - (voters/2 + 1); {
	case !votes || spare < 0: // without a leader, nobody can remove it
		return ""
	case next != "":
		return " If you remove it, " + next + " votes."
	case spare == 0:
		return " If one more voter fails, nothing can be changed. Add a machine before you remove this one."
	}
	return ""
}

// Platforms suspend spammers every day. Nobody means to suspend a tenth of all domains that are in use.
const (
	suspendedShare = 10
	suspendedLeast = 10
)

// ofTenants has an entry for each suspended tenant that has so many domains, and one for all others together.
func ofTenants(m state.State) (list []api.Issue) {
	inUse := m.StateCount(state.DomainVerified) + m.StateCount(state.DomainDegraded)
	many := func(n int) bool { return n >= suspendedLeast && n*suspendedShare >= inUse }
	var others []string
	sum := 0
	for t := range m.Accounts().Tenants("") {
		if n := t.DomainCount - t.UnprovenCount; t.Suspended && many(n) {
			which := namedDomains(n, m.DomainsOfTenant(t.ID, state.ID{}), func(d *state.Domain) bool { return d.State != state.DomainPending })
			list = append(list, api.Issue{Diagnosis: *domains.SuspendedDiagnosis(t.ID, which), Subject: t.ID, Urgency: api.UrgencyNow})
		} else if t.Suspended && n > 0 {
			others, sum = append(others, t.ID), sum+n
		}
	}
	if many(sum) {
		why := request.Diagnosisf("tenant_suspended", api.ResponsibleOperator, "If one of them may send again: authd tenant set --no-suspended TENANT",
			"%s are suspended, so nobody signs for %s.", named(len(others), "tenant", others), i18n.FormatCount(sum, "domain"))
		list = append(list, api.Issue{Diagnosis: *why, Urgency: api.UrgencyNow})
	}
	return list
}

// maxExposed is how many domains with compromised keys the list examines and counts.
const maxExposed = 1000

// ofCompromisedKeys returns one entry for all compromised keys that still verify. Tenants can cause
// it, so it never pages anybody. A stuck emergency of the platform does, as emergency_waits.
func ofCompromisedKeys(m state.State, now time.Time) []api.Issue {
	s := m.SummarizeExposures(request.ClusterTime(m, now), maxExposed)
	if !s.Exposed() {
		return nil
	}
	var subjects []string
	if len(s.Domains) > 0 {
		var names []string
		for _, d := range s.Domains[:min(len(s.Domains), maxNames)] {
			names = append(names, d.Name.Host())
		}
		subject := named(len(s.Domains), "domain", names)
		if s.HasMore {
			subject = "more than " + subject
		}
		subjects = append(subjects, subject)
	}
	if s.MarkingCompromised {
		subjects = append(subjects, "the domains that an emergency rotation has not reached")
	}
	if s.Deleted {
		subjects = append(subjects, "a deleted domain")
	}
	w := entry("compromised_keys", "", 0, "receivers may still accept compromised keys of %s. %s",
		strings.Join(subjects, " and of "), domains.DescribeExposureEnd(s.Until, s.HasTXTKeys))
	w.Until = request.UnixTimeOrNil(s.Until)
	return []api.Issue{w}
}

// emergencyPatience is after how long stolen keys that still sign wake somebody.
const emergencyPatience = 3 * 60 * 60 // seconds

// ofWork is what does not go on, or did harm. Tenants' own rotations and webhooks are their business.
func ofWork(m state.State, now int64) (list []api.Issue) {
	for r := range m.Rotations().All() {
		if r.StartedByTenant == "" {
			list = append(list, ofRotation(m, r, now)...)
		}
	}
	for _, w := range m.Accounts().Webhooks() {
		if is := w.State(); w.Tenant == "" && is != "ok" {
			list = append(list, entry("webhook", w.ID, max(w.FailingSince, w.DisabledAt), "the receiver at %s has rejected events. The webhook is %s", w.URL, is))
		}
	}
	const most = 1000
	if n := m.CountFailingMail(true, most); n > 0 {
		which := namedDomains(n, m.DomainsWithFailingMail(state.ID{}), func(d *state.Domain) bool { _, isNew, ok := m.FailingKey(d); return ok && isNew })
		list = append(list, entry("new_key_fails", "", 0, "receivers reject mail of %s since a new key signs", which))
	}
	return list
}

// ofRotation is what a rotation waits for.
func ofRotation(m state.State, r *state.BulkRotation, now int64) (list []api.Issue) {
	id, all := r.ID.String(), m.SampleRotationDomains(r, maxWalked)
	waits := func(d *state.Domain) bool { return r.Outcome(d) == state.OutcomeWaiting }
	if r.Emergency && !r.Drill && r.Waiting > 0 && now-r.StartedAt >= emergencyPatience {
		list = append(list, entry("emergency_waits", id, r.StartedAt, "stolen keys still sign for %s", namedDomains(int(r.Waiting), all, waits)))
	} else if r.State == state.RotationPaused && (r.PausedAt == 0 || r.PauseDuration == 0) { // otherwise, it continues by itself
		list = append(list, entry("rotation_paused", id, r.PausedAt, "the rotation %s is paused, so it starts no further domains", id))
	}
	if r.NeedsRecord > 0 {
		which := namedDomains(int(r.NeedsRecord), all, func(d *state.Domain) bool { return waits(d) && len(d.AwaitedRecords(d.Ring())) > 0 })
		list = append(list, entry("keys_need_records", id, r.StartedAt, "new keys wait for records that customers have to add, at %s. The old keys sign until then", which))
	}
	return list
}

// backupAge is how old the last backup may be. They are saved every night.
const backupAge = 30 * time.Hour

// lacking is what to add before customers depend on the cluster.
func lacking(m state.State, all []cluster.MemberStatus, now time.Time) (list []api.Issue) {
	switch len(all) {
	case 1:
		list = append(list, entry("machines", "", 0, "this is one machine. While it is off, receivers cannot verify your customers' mail"))
	case 2:
		voter := all[max(0, slices.IndexFunc(all, func(s cluster.MemberStatus) bool { return s.Voter }))]
		list = append(list, entry("machines", "", 0, "while %s is off, DNS works, but nothing can be changed", voter.ID))
	}
	switch last := slices.MaxFunc(all, func(a, b cluster.MemberStatus) int { return a.LastBackupAt.Compare(b.LastBackupAt) }); {
	case last.LastBackupAt.IsZero(): // also if the node that saved them is lost
		w := entry("backup", "", 0, "no running node knows of a backup")
		if m.Settings().VerificationDisabled || m.StateCount(state.DomainVerified)+m.StateCount(state.DomainDegraded) == 0 {
			w.Urgency = api.UrgencyLater // no customer depends on it
		}
		list = append(list, w)
	case now.Sub(last.LastBackupAt) >= backupAge:
		list = append(list, entry("backup", "", last.LastBackupAt.Add(backupAge).Unix(), "the last backup is from %s", last.LastBackupAt.UTC().Format(time.DateOnly)))
	case last.BackupKEKVersion < m.KEKVersion():
		list = append(list, entry("backup_key", "", 0, "the last backup needs version %d of the key-encryption key, and the next one needs version %d", last.BackupKEKVersion, m.KEKVersion()))
	}
	return list
}

// maxSilentServers bounds the mail servers that the list names.
const maxSilentServers = 5

// ofMailServers names those of the platform that followed the changes of keys, and have stopped. If there is none at all, customers wait for one.
func (h *wrongs) ofMailServers(ctx context.Context, m state.State) (list []api.Issue) {
	signers, silent := h.signers(ctx)
	for _, s := range signers {
		if silent := h.now().Unix() - s.LastSeenAt; s.Signer.Tenant == "" && s.SyncedAt != 0 && silent > signing.SignerTimeoutSeconds && len(list) < maxSilentServers {
			name := cmp.Or(s.Signer.Name, s.Signer.AddressString())
			w := entry("mail_server_silent", name, s.LastSeenAt, "the mail server %s has not asked for changes of keys since %s", name, request.UnixTime(s.LastSeenAt).Format(time.RFC3339))
			w.Responsible = api.ResponsibleMailAdmin
			list = append(list, w)
		}
	}
	for p := range m.PlatformConfig().Pools() {
		if p.Vendor == "" && p.DomainCount() > 0 && len(signers)+len(silent) == 0 {
			urgency := api.UrgencyLater
			if m.StateCount(state.DomainVerified) > 0 {
				urgency = api.UrgencySoon
			}
			return append(list, api.Issue{Diagnosis: *request.Diagnosisf("no_mail_server", api.ResponsibleMailAdmin, "docs/signing.md says how to connect one.", "No mail server has asked for keys in the last week."), Urgency: urgency})
		}
	}
	return list
}

// tokenWarning is how long before the last token for something expires that is a problem.
const tokenWarning = 14 * 24 * time.Hour

// ofTokens names what will soon have no valid token any more, or has had none for some days: people who administer, and programs
// of the platform such as mail servers. Each can have a later token already. Whoever made a token for less than two weeks knows that it ends.
func ofTokens(m state.State, now time.Time) (list []api.Issue) {
	last := map[string]*accounts.AccessToken{}
	for t := range m.Accounts().Tokens() {
		if strings.HasPrefix(string(t.Scope), request.TenantScopePrefix) {
			continue // the tenant's own
		}
		use := string(t.Scope)
		if t.Scope != accounts.ScopeAdmin {
			use += " " + t.Note + " " + t.Tenant + " " + strings.Join(t.Pools, " ")
		}
		if l := last[use]; l == nil || l.ExpiresAt != 0 && (t.ExpiresAt == 0 || t.ExpiresAt > l.ExpiresAt) {
			last[use] = t
		}
	}
	for _, t := range last {
		end := time.Unix(t.ExpiresAt, 0)
		if t.ExpiresAt == 0 || end.Sub(now) >= tokenWarning {
			continue
		}
		when := "expires on "
		if !end.After(now) {
			when = "expired on "
		}
		when += end.UTC().Format(time.DateOnly)
		why := request.Diagnosisf("token", api.ResponsibleOperator, "Make another: authd token create --scope admin (as root on a node: --addr unix:DATA_DIR/api.sock). Then revoke the old one.", "The last admin token %s.", when)
		if t.Scope != accounts.ScopeAdmin {
			if t.ExpiresAt-t.CreatedAt <= int64(tokenWarning.Seconds()) || now.Sub(end) >= tokenWarning {
				continue
			}
			about := t.ID
			if t.Note != "" {
				about += " (" + t.Note + ")"
			}
			why = request.Diagnosisf("token", api.ResponsibleOperator, "Give whoever uses it another: authd token create --scope "+string(t.Scope), "The token %s %s.", about, when)
		}
		list = append(list, api.Issue{Diagnosis: *why, Subject: t.ID, Urgency: api.UrgencySoon})
	}
	slices.SortFunc(list, func(a, b api.Issue) int { return cmp.Compare(a.Subject, b.Subject) })
	return list
}
