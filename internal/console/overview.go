package console

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// overviewPage says what needs attention, the most urgent first.
type overviewPage struct {
	Title            string
	Text             string
	Todo             []todo
	MoreURL          string // a list with the rest; empty: this is all
	Domains          api.DomainCounts
	Rotations        []rotationRow
	NumRunning       int
	Nodes            []nodeRow
	Vendors          []vendorRow
	Leader           string
	LowUrgencyIssues []string    // what is wrong, and not urgent
	FirstSteps       *firstSteps // of a fresh platform
	CanEdit          bool
	CanViewAudit     bool // the token may see what changed
}

// todo is one thing that needs attention.
type todo struct {
	Badge       badge
	Name        string
	Path        string
	Text        string
	ActionLabel string // what to do, as a link, or as a form if Post is set
	ActionURL   string
	IsPost      bool
}

func (v *visit) overview() error {
	if !v.reads() && !v.changes() {
		return v.show("", "trouble", trouble{Title: "This token is for machines", Text: "You are signed in with " + v.frame.TokenDescription + ". It shows nothing here. Sign in with an administrator’s token, a read token or a tenant’s."})
	}
	all, err := v.Client.Overview(v.ctx)
	if err != nil {
		return err
	}
	p := overviewPage{Domains: all.Domains, CanEdit: v.changes(), CanViewAudit: v.helps()}
	for _, c := range all.Compromised {
		path := "/domains/" + c.ID
		p.Todo = append(p.Todo, todo{Badge: compromisedBadge(), Name: c.Domain, Path: path, Text: describeCompromise(&c, v.now), ActionLabel: "See it", ActionURL: path})
	}
	for _, d := range all.NeedsAttention {
		p.Todo = append(p.Todo, v.todoOf(d))
	}
	if all.HasMore {
		p.MoreURL = "/domains?state=troubled"
	}
	if v.reads() {
		c, err := v.Client.Cluster(v.ctx)
		if err != nil {
			return err
		}
		p.Leader = c.Leader
		wrong, err := v.wrong()
		if err != nil {
			return err
		}
		for _, w := range wrong {
			if w.Urgency == api.UrgencyLater && !c.Settings.VerificationDisabled { // otherwise it is a demonstration
				p.LowUrgencyIssues = append(p.LowUrgencyIssues, w.Message+" "+w.Remedy)
			}
		}
		for _, n := range c.Nodes {
			row := nodeOf(n, c)
			row.Address = "" // the page of the cluster has it
			p.Nodes = append(p.Nodes, row)
		}
		p.Todo = append(p.Todo, v.todosOf(wrong)...)
		servers, err := v.Signers(v.ctx)
		if err != nil {
			return err
		}
		for _, one := range servers.Vendors {
			row := vendorRow{Vendor: one}
			row.Badge, row.Message = badge{"good", "Works"}, "The connector reports, and the vendor takes keys."
			if one.Failed > 0 {
				row.Badge, row.Message = badge{"warn", "Some fail"}, i18n.FormatCount(one.Failed, "domain")+" cannot send there. The page of each says why."
			}
			row.Badge, row.Message = standing(wrong, one.Name, row.Badge, row.Message)
			p.Vendors = append(p.Vendors, row)
		}
	}
	rotations, err := first(v.Rotations(v.ctx), 100)
	if err != nil {
		return err
	}
	for _, r := range rotations {
		if r.StartedByTenant != "" && v.ownTenant() == "" {
			continue // a tenant's own business
		}
		if r.State == "running" || r.State == "paused" {
			p.NumRunning++
		}
		if len(p.Rotations) < 5 {
			p.Rotations = append(p.Rotations, rotationOf(r, v.now))
		}
	}
	slices.SortStableFunc(p.Todo, func(a, b todo) int {
		return slices.Index(urgency, a.Badge.Class) - slices.Index(urgency, b.Badge.Class)
	})
	p.Title, p.Text = headline(all.Domains, len(p.Todo)-len(all.NeedsAttention))
	if v.admin() && all.Domains.Total == 0 {
		if p.FirstSteps, err = v.firstSteps(); err != nil {
			return err
		}
	}
	return v.show("/", "overview", p)
}

// urgency has the classes of marks, the most urgent first.
var urgency = []string{"bad", "warn", "wait"}

// headline is the answer that people come for. The list of domains has the same number.
func headline(domains api.DomainCounts, others int) (title, text string) {
	text = "The most urgent is first."
	need := func(n int) string { return either(n == 1, " needs", " need") + " attention" }
	switch n := domains.NeedsAttention; {
	case n > 0 && others > 0:
		title = i18n.FormatCount(n, "domain") + " and " + i18n.FormatCount(others, "other thing") + " need attention"
	case n > 0:
		title = i18n.FormatCount(n, "domain") + need(n)
	case others > 0:
		title = i18n.FormatCount(others, "thing") + need(others)
	default:
		title, text = "Nothing needs attention", "authd knows of no problem."
	}
	if n := domains.StalePending; n > 0 {
		text += " " + i18n.FormatCount(n, "domain") + either(n == 1, " has", " have") + " waited for the customer’s records for over a week."
	}
	return title, text
}

// vendorRow is an account at a mail vendor.
type vendorRow struct {
	api.Vendor
	Badge   badge
	Message string
}

// todoOf says what is wrong with a domain, and what to do.
func (v *visit) todoOf(d api.Domain) todo {
	t := todo{Badge: stateOf(d), Name: d.Domain, Path: "/domains/" + d.ID, ActionLabel: "See it", ActionURL: "/domains/" + d.ID}
	if v.helps() {
		t.ActionLabel, t.ActionURL, t.IsPost = "Make a set-up link", t.ActionURL+"/link", true
	}
	if d.NeedsRecord != nil {
		t.Badge = badge{"warn", "Key waits"}
	}
	t.Text = troubleWith(&d, v.now)
	if d.State == "lost" {
		t.Text += " Mail is no longer signed."
	}
	return t
}

// clusterPage is how the nodes are.
type clusterPage struct {
	api.Cluster
	Title, Text string
	Rows        []nodeRow
	Todo        []todo
	Zones       []zoneRow
	Secondaries []secondaryRow
	Servers     []mailServerRow
}

// mailServerRow is a mail server.
type mailServerRow struct {
	api.SignerStatus
	Badge                badge
	LastRequest, Message string
}

// maxServers bounds the mail servers on the page.
const maxServers = 100

// mailServerOf says how a mail server gets its keys. The list says whether something is wrong with it.
func mailServerOf(s api.SignerStatus, wrong []api.Issue, now time.Time) mailServerRow {
	row := mailServerRow{SignerStatus: s, LastRequest: capital(when(now, s.LastRequestAt)), Badge: badge{"", "On demand"}, Message: "It asks for a key when it needs it."}
	if s.SyncedAt != nil {
		row.Badge, row.Message = badge{"", "Follows changes"}, "It knows the changes of keys until "+when(now, *s.SyncedAt)+"."
	}
	if s.OldKeys > 0 { // the list names only the first few
		row.Badge, row.Message = badge{"warn", "Old keys"}, "It may sign with "+i18n.FormatCount(s.OldKeys, "revoked key")+". Receivers refuse that mail."
	}
	row.Badge, row.Message = standing(wrong, cmp.Or(s.Name, s.Address), row.Badge, row.Message)
	if !s.TokenValid {
		row.Message += " Its token is not valid any more."
	}
	return row
}

// secondaryRow is a name server that other software runs.
type secondaryRow struct {
	api.Secondary
	Badge   badge
	Message string
}

// secondaryOf says how a secondary is.
func secondaryOf(s api.Secondary, wrong []api.Issue) secondaryRow {
	row := secondaryRow{Secondary: s}
	switch s.State {
	case "new":
		row.Badge, row.Message = badge{"wait", "New"}, "It has not answered all platform zones yet."
	case "leaving":
		row.Badge, row.Message = badge{"wait", "Leaving"}, "It must run until resolvers have forgotten it."
	case "off":
		row.Badge, row.Message = badge{"off", "Off"}, "Nothing waits for it."
	default:
		row.Badge, row.Message = badge{"good", "Answers"}, "It has all changes."
	}
	row.Badge, row.Message = standing(wrong, s.Name, row.Badge, row.Message)
	return row
}

type zoneRow struct {
	api.Zone
	Check *api.ParentCheck // nil: nobody asked
}

func (v *visit) cluster() error {
	c, err := v.Client.Cluster(v.ctx)
	if err != nil {
		return err
	}
	p := clusterPage{Cluster: c}
	answer := 0
	for _, n := range c.Nodes {
		row := nodeOf(n, c)
		p.Rows = append(p.Rows, row)
		if n.Serving {
			answer++
		}
	}
	p.Text = fmt.Sprintf("%d of %s answer DNS.", answer, i18n.FormatCount(len(c.Nodes), "node"))
	p.Zones, err = v.zones(false)
	if err != nil {
		return err
	}
	wrong, err := v.wrong()
	if err != nil {
		return err
	}
	secondaries, err := first(v.Client.Secondaries(v.ctx), 20)
	if err != nil {
		return err
	}
	for _, s := range secondaries {
		p.Secondaries = append(p.Secondaries, secondaryOf(s, wrong))
	}
	servers, err := v.Signers(v.ctx)
	if err != nil {
		return err
	}
	for _, s := range servers.Items[:min(len(servers.Items), maxServers)] {
		p.Servers = append(p.Servers, mailServerOf(s, wrong, v.now))
	}
	p.Todo = v.todosOf(wrong)
	p.Title = either(len(p.Todo) == 0, "All is well", i18n.FormatCount(len(p.Todo), "thing")+either(len(p.Todo) == 1, " needs", " need")+" attention")
	return v.show("/cluster", "cluster", p)
}

// zones are the platform zones with what their registrars need. ask: those of the parents are asked now.
func (v *visit) zones(ask bool) (rows []zoneRow, err error) {
	all, err := first(v.Zones(v.ctx), 20)
	if err != nil {
		return nil, err
	}
	for _, z := range all {
		row := zoneRow{Zone: z}
		if ask {
			ctx, cancel := context.WithTimeout(v.ctx, 10*time.Second)
			if check, err := v.CheckZoneParent(ctx, z.Zone); err == nil {
				row.Check = &check
			}
			cancel()
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// == A fresh platform ==

// firstSteps point to the first customer.
type firstSteps struct {
	Zones           []zoneRow
	NumSignerTokens int // of mail servers
}

func (v *visit) firstSteps() (*firstSteps, error) {
	zones, err := v.zones(false)
	if err != nil {
		return nil, err
	}
	s := &firstSteps{Zones: zones}
	for t, err := range v.Tokens(v.ctx) {
		if err != nil {
			return nil, err
		}
		if t.Scope == "signer" {
			s.NumSignerTokens++
		}
	}
	return s, nil
}

// registrarPage is what the parents of the platform zones say.
type registrarPage struct{ Zones []zoneRow }

// registrar asks the parents' name servers now.
func (v *visit) registrar() error {
	zones, err := v.zones(true)
	if err != nil {
		return err
	}
	return v.show("/cluster", "registrar", registrarPage{zones})
}

// Mark says whether a zone's registrar has what it needs.
func (z zoneRow) Badge() badge {
	if z.Check == nil {
		return badge{"wait", "Not known"}
	}
	switch z.Check.Status {
	case "same":
		return badge{"good", "OK"}
	case "differs":
		return badge{"bad", "Differs"}
	}
	return badge{"wait", "Not known"}
}

// Message is what to do about a zone.
func (z zoneRow) Message() string {
	if z.Check == nil {
		return "Nobody could be asked."
	}
	return i18n.ToSentence(z.Check.Detail)
}
