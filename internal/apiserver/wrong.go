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
		Machine() state.Machine
		Leader() string
		Wrong() []cluster.Wrong
	}
	health  *health
	nodes   nodes.Members
	signers func(context.Context) (list []keyusage.SignerState, silent []string)
	node    string // this one
	now     func() time.Time

	mu     sync.Mutex // guards what follows
	listed time.Time
	last   []api.Wrong
}

func (h *wrongs) Register(to *request.Routes) {
	request.Add(to, huma.Operation{
		OperationID: "list-wrong", Method: http.MethodGet, Path: "/v1/wrong", Tags: []string{"Operating"},
		Summary: "List what is wrong with the platform, the most urgent first",
	}, request.Reader, func(ctx context.Context, _ *struct{}) (*struct{ Body api.WrongList }, error) {
		return &struct{ Body api.WrongList }{api.WrongList{Items: h.list(ctx)}}, nil
	})
}

// entry is something that follows from the replicated data. since is 0 if it is not known.
func entry(code, of string, since int64, format string, args ...any) api.Wrong {
	return known(cluster.Wrong{Code: code, Of: of, Since: since, Message: fmt.Sprintf(format, args...)}, "")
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
		return i18n.Count(n, what)
	} else if n > len(names) {
		names = append(names, "…")
	}
	return i18n.Count(n, what) + " (" + strings.Join(names, ", ") + ")"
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
	for _, w := range h.replica.Wrong() {
		if wrongKinds[w.Code].blocks&blocksAPI != 0 && w.Of == "" || w.Code == "leader" {
			return w.Code + ": " + w.Message
		}
	}
	return ""
}

// here is what is wrong with this node.
func (h *wrongs) here() (list []api.Wrong) {
	for _, w := range append(h.health.wrong(), h.replica.Wrong()...) {
		list = append(list, known(w, h.node))
	}
	return list
}

// list asks all nodes, which takes a second at most.
func (h *wrongs) list(ctx context.Context) []api.Wrong {
	m, all := h.replica.Machine(), h.nodes.Status(ctx)
	list := slices.Concat(ofNodes(m, all, h.replica.Leader()), signing.WrongAccounts(m, h.now().Unix()), ofTenants(m), ofTokens(m, h.now()), ofCompromisedKeys(m, h.now()), ofWork(m, h.now().Unix()), lacking(m, all, h.now()), h.ofMailServers(ctx, m))
	seen := map[[2]string]bool{}
	list = slices.DeleteFunc(list, func(w api.Wrong) bool {
		key := [2]string{w.Code, w.Of}
		again := seen[key]
		seen[key] = true
		return again
	})
	urgencies := []string{api.Now, api.Soon, api.Later}
	slices.SortStableFunc(list, func(a, b api.Wrong) int {
		return slices.Index(urgencies, a.Urgency) - slices.Index(urgencies, b.Urgency)
	})
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range list { // if nobody knows when it began, it dates from when this node first listed it
		if w := &list[i]; w.Since == nil {
			w.Since = request.MomentOrNil(h.now().Unix())
			if at := slices.IndexFunc(h.last, func(o api.Wrong) bool { return o.Code == w.Code && o.Of == w.Of }); at >= 0 {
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
func (h *wrongs) lately(ctx context.Context) []api.Wrong {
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
func (h *wrongs) measured() (list []api.Wrong) {
	list = h.here()
	if h.replica.Leader() != h.node {
		return slices.DeleteFunc(list, func(w api.Wrong) bool { return w.Of != h.node })
	}
	ctx, cancel := context.WithTimeout(context.Background(), request.NodesTime)
	defer cancel()
	for _, w := range h.lately(ctx) {
		if !slices.ContainsFunc(list, func(o api.Wrong) bool { return o.Code == w.Code && o.Of == w.Of }) {
			list = append(list, w)
		}
	}
	return list
}

// lost says why receivers find no customer's records; nil: they do, as far as anybody knows.
func (h *wrongs) lost(ctx context.Context) (why *api.Cause) {
	list := h.lately(ctx)
	for p := range h.replica.Machine().Zones().Platforms() {
		if p.Own {
			continue // other customers' records do not point into it
		}
		at := slices.IndexFunc(list, func(w api.Wrong) bool {
			return w.Code == "zone_not_found" && w.Of == p.Apex.Host() && w.Urgency == api.Now
		})
		if at < 0 {
			return nil // customers' records point into two zones, and one is enough
		}
		why = new(list[at].Cause)
	}
	return why
}

// ofNodes is what nodes say, and which ones say nothing.
func ofNodes(m state.Machine, all []cluster.Status, leader string) (list []api.Wrong) {
	for _, s := range all {
		for _, w := range s.Wrong {
			if w.Code != "leader" || leader == "" {
				list = append(list, known(w, s.ID))
			}
		}
	}
	for _, s := range all {
		if _, off := m.Nodes().Off(s.ID); !off && !s.Healthy && !s.Joining && len(s.Wrong) == 0 {
			list = append(list, known(cluster.Wrong{Code: "node_silent", Of: s.ID, Message: fmt.Sprintf("%s does not answer at %s", s.ID, s.Address)}, ""))
		}
	}
	for i := range list {
		w := &list[i]
		if w.Code == "node_silent" || w.Code == "node_off" {
			w.Message += votesWithout(m, all, w.Of)
		}
		if w.Code == "node_silent" && m.Settings().VerificationOff { // authd dev runs it
			w.Do = "Start it again, as the demonstration says: authd serve --config DIR/" + w.Of + ".toml"
		}
	}
	return list
}

// votesWithout says what it costs that a node is away, if it votes.
func votesWithout(m state.Machine, all []cluster.Status, away string) string {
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
		case s.Healthy && !m.Nodes().NeverVotes(s.ID):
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
func ofTenants(m state.Machine) (list []api.Wrong) {
	inUse := m.StateCount(state.Verified) + m.StateCount(state.Degraded)
	many := func(n int) bool { return n >= suspendedLeast && n*suspendedShare >= inUse }
	var others []string
	sum := 0
	for t := range m.Accounts().Tenants("") {
		if n := t.Domains - t.Unproven; t.Suspended && many(n) {
			which := namedDomains(n, m.DomainsOf(t.ID, state.ID{}), func(d *state.Domain) bool { return d.State != state.Pending })
			list = append(list, api.Wrong{Cause: *domains.Suspended(t.ID, which), Of: t.ID, Urgency: api.Now})
		} else if t.Suspended && n > 0 {
			others, sum = append(others, t.ID), sum+n
		}
	}
	if many(sum) {
		why := request.Cause("tenant_suspended", api.WhoOperator, "If one of them may send again: authd tenant set --no-suspended TENANT",
			"%s are suspended, so nobody signs for %s.", named(len(others), "tenant", others), i18n.Count(sum, "domain"))
		list = append(list, api.Wrong{Cause: *why, Urgency: api.Now})
	}
	return list
}

// maxExposed is how many domains with compromised keys the list examines and counts.
const maxExposed = 1000

// ofCompromisedKeys returns one entry for all compromised keys that still verify. Tenants can cause
// it, so it never pages anybody. A stuck emergency of the platform does, as emergency_waits.
func ofCompromisedKeys(m state.Machine, now time.Time) []api.Wrong {
	s := m.SummarizeExposures(request.TimeOf(m, now), maxExposed)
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
		if s.More {
			subject = "more than " + subject
		}
		subjects = append(subjects, subject)
	}
	if s.Marking {
		subjects = append(subjects, "the domains that an emergency rotation has not reached")
	}
	if s.Deleted {
		subjects = append(subjects, "a deleted domain")
	}
	w := entry("compromised_keys", "", 0, "receivers may still accept compromised keys of %s. %s",
		strings.Join(subjects, " and of "), domains.ExposureEnd(s.Until, s.Pasted))
	w.Until = request.MomentOrNil(s.Until)
	return []api.Wrong{w}
}

// emergencyPatience is after how long stolen keys that still sign wake somebody.
const emergencyPatience = 3 * 60 * 60 // seconds

// ofWork is what does not go on, or did harm. Tenants' own rotations and webhooks are their business.
func ofWork(m state.Machine, now int64) (list []api.Wrong) {
	for r := range m.Rotations().All() {
		if r.By == "" {
			list = append(list, ofRotation(m, r, now)...)
		}
	}
	for _, w := range m.Accounts().Webhooks() {
		if is := w.State(); w.Tenant == "" && is != "ok" {
			list = append(list, entry("webhook", w.ID, max(w.FailingSince, w.DisabledAt), "the receiver at %s has rejected events. The webhook is %s", w.URL, is))
		}
	}
	const most = 1000
	if n := m.CountMailFails(true, most); n > 0 {
		which := namedDomains(n, m.WhoseMailFails(state.ID{}), func(d *state.Domain) bool { _, isNew, ok := m.MailFails(d); return ok && isNew })
		list = append(list, entry("new_key_fails", "", 0, "receivers reject mail of %s since a new key signs", which))
	}
	return list
}

// ofRotation is what a rotation waits for.
func ofRotation(m state.Machine, r *state.Rotation, now int64) (list []api.Wrong) {
	id, all := r.ID.String(), m.FirstInRotation(r, maxWalked)
	waits := func(d *state.Domain) bool { return r.Outcome(d) == state.OutcomeWaiting }
	if r.Emergency && !r.Drill && r.Waiting > 0 && now-r.StartedAt >= emergencyPatience {
		list = append(list, entry("emergency_waits", id, r.StartedAt, "stolen keys still sign for %s", namedDomains(int(r.Waiting), all, waits)))
	} else if r.State == state.RotationPaused && (r.PausedAt == 0 || r.Pause == 0) { // otherwise, it continues by itself
		list = append(list, entry("rotation_paused", id, r.PausedAt, "the rotation %s is paused, so it starts no further domains", id))
	}
	if r.NeedsRecord > 0 {
		which := namedDomains(int(r.NeedsRecord), all, func(d *state.Domain) bool { return waits(d) && len(d.Awaited(d.Ring())) > 0 })
		list = append(list, entry("keys_need_records", id, r.StartedAt, "new keys wait for records that customers have to add, at %s. The old keys sign until then", which))
	}
	return list
}

// backupAge is how old the last backup may be. They are saved every night.
const backupAge = 30 * time.Hour

// lacking is what to add before customers depend on the cluster.
func lacking(m state.Machine, all []cluster.Status, now time.Time) (list []api.Wrong) {
	switch len(all) {
	case 1:
		list = append(list, entry("machines", "", 0, "this is one machine. While it is off, receivers cannot verify your customers' mail"))
	case 2:
		voter := all[max(0, slices.IndexFunc(all, func(s cluster.Status) bool { return s.Voter }))]
		list = append(list, entry("machines", "", 0, "while %s is off, DNS works, but nothing can be changed", voter.ID))
	}
	switch last := slices.MaxFunc(all, func(a, b cluster.Status) int { return a.BackupAt.Compare(b.BackupAt) }); {
	case last.BackupAt.IsZero(): // also if the node that saved them is lost
		w := entry("backup", "", 0, "no running node knows of a backup")
		if m.Settings().VerificationOff || m.StateCount(state.Verified)+m.StateCount(state.Degraded) == 0 {
			w.Urgency = api.Later // no customer depends on it
		}
		list = append(list, w)
	case now.Sub(last.BackupAt) >= backupAge:
		list = append(list, entry("backup", "", last.BackupAt.Add(backupAge).Unix(), "the last backup is from %s", last.BackupAt.UTC().Format(time.DateOnly)))
	case last.BackupKEK < m.KEKVersion():
		list = append(list, entry("backup_key", "", 0, "the last backup needs version %d of the key-encryption key, and the next one needs version %d", last.BackupKEK, m.KEKVersion()))
	}
	return list
}

// maxSilentServers bounds the mail servers that the list names.
const maxSilentServers = 5

// ofMailServers names those of the platform that followed the changes of keys, and have stopped. If there is none at all, customers wait for one.
func (h *wrongs) ofMailServers(ctx context.Context, m state.Machine) (list []api.Wrong) {
	signers, silent := h.signers(ctx)
	for _, s := range signers {
		if silent := h.now().Unix() - s.SeenAt; s.Signer.Tenant == "" && s.CurrentAt != 0 && silent > signing.ServerSilence && len(list) < maxSilentServers {
			name := cmp.Or(s.Signer.Name, s.Signer.From())
			w := entry("mail_server_silent", name, s.SeenAt, "the mail server %s has not asked for changes of keys since %s", name, request.Moment(s.SeenAt).Format(time.RFC3339))
			w.Who = api.WhoMailAdmin
			list = append(list, w)
		}
	}
	for p := range m.Zones().Pools() {
		if p.Vendor == "" && p.Domains() > 0 && len(signers)+len(silent) == 0 {
			urgency := api.Later
			if m.StateCount(state.Verified) > 0 {
				urgency = api.Soon
			}
			return append(list, api.Wrong{Cause: *request.Cause("no_mail_server", api.WhoMailAdmin, "docs/signing.md says how to connect one.", "No mail server has asked for keys in the last week."), Urgency: urgency})
		}
	}
	return list
}

// tokenWarning is how long before the last token for something expires that is a problem.
const tokenWarning = 14 * 24 * time.Hour

// ofTokens names what will soon have no valid token any more, or has had none for some days: people who administer, and programs
// of the platform such as mail servers. Each can have a later token already. Whoever made a token for less than two weeks knows that it ends.
func ofTokens(m state.Machine, now time.Time) (list []api.Wrong) {
	last := map[string]*accounts.AccessToken{}
	for t := range m.Accounts().Tokens() {
		if strings.HasPrefix(string(t.Scope), request.TenantScope) {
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
		why := request.Cause("token", api.WhoOperator, "Make another: authd token create --scope admin (as root on a node: --addr unix:DATA_DIR/api.sock). Then revoke the old one.", "The last admin token %s.", when)
		if t.Scope != accounts.ScopeAdmin {
			if t.ExpiresAt-t.CreatedAt <= int64(tokenWarning.Seconds()) || now.Sub(end) >= tokenWarning {
				continue
			}
			about := t.ID
			if t.Note != "" {
				about += " (" + t.Note + ")"
			}
			why = request.Cause("token", api.WhoOperator, "Give whoever uses it another: authd token create --scope "+string(t.Scope), "The token %s %s.", about, when)
		}
		list = append(list, api.Wrong{Cause: *why, Of: t.ID, Urgency: api.Soon})
	}
	slices.SortFunc(list, func(a, b api.Wrong) int { return cmp.Compare(a.Of, b.Of) })
	return list
}
