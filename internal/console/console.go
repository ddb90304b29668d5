package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"authd/api"
	"authd/internal/webui"
)

// consoleFrame is what pages of the staff have around them.
type consoleFrame struct {
	CurrentSection   string // the part of the console, for the bar
	CSRFToken        string // for each form
	TimeZone         *time.Location
	Sections         []part
	TokenDescription string // whose token it is, and what it may do
	SearchQuery      string // what was looked for
	Notice           string // what the form before did
	Warning          string // what a check found that is not all right
	Alert            string // why it did not
}

// part is one part of the console.
type part struct{ Path, Name string }

// Register implements [webui.Site].
func (h *Handler) Register(mux *http.ServeMux) {
	h.registerLogin(mux)
	for pattern, show := range map[string]func(*visit) error{
		"GET /{$}":                       (*visit).overview,
		"GET /search":                    (*visit).search,
		"GET /explain":                   (*visit).explain,
		"GET /domains":                   (*visit).domains,
		"GET /broken":                    (*visit).broken,
		"GET /domains.csv":               (*visit).exportDomains,
		"GET /domains/{domain}":          (*visit).domain,
		"GET /domains/{domain}/history":  (*visit).history,
		"GET /pools/{pool}":              (*visit).pool,
		"GET /tenants":                   (*visit).tenants,
		"GET /tenants/{tenant}":          (*visit).tenant,
		"GET /rotations":                 (*visit).rotations,
		"GET /rotations/{id}":            (*visit).rotation,
		"GET /rotations/{id}/domains":    (*visit).rotationDomains,
		"GET /cluster":                   (*visit).cluster,
		"GET /audit":                     (*visit).audit,
		"GET /webhooks":                  (*visit).webhooks,
		"GET /webhooks/{id}":             (*visit).webhook,
		"POST /webhooks/{id}/test":       (*visit).testWebhook,
		"POST /webhooks/{id}/replay":     (*visit).replayWebhook,
		"POST /domains/{domain}/check":   (*visit).check,
		"POST /registrar":                (*visit).registrar,
		"GET /domains/{domain}/{action}": (*visit).ask,
	} {
		mux.HandleFunc(pattern, h.staff(show))
	}
	for _, to := range []string{"/domains/{domain}/{action}", "/tenants/{tenant}/{action}", "/rotations/{id}/{action}", "/audit/{id}/{action}", "/new/{action}"} {
		if !strings.HasPrefix(to, "/domains/") {
			mux.HandleFunc("GET "+to, h.staff((*visit).ask))
		}
		mux.HandleFunc("POST "+to, h.staff((*visit).act))
	}
}

// visit is one request of somebody who is signed in.
type visit struct {
	*api.Client
	h     *Handler
	w     http.ResponseWriter
	r     *http.Request
	ctx   context.Context
	who   api.Token
	frame consoleFrame
	now   time.Time // in the time zone of the browser
}

// staff shows a page to those who are signed in, and leads others to the log-in.
func (h *Handler) staff(show func(*visit) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s, err := h.session(r)
		if err != nil {
			if !errors.Is(err, errSession) {
				h.config.Logger.Warn("no session of the console can be opened", "error", err)
			}
			h.toLogin(w, r, "")
			return
		}
		if r.Method != http.MethodGet && fromElsewhere(r) {
			h.refuseForm(w, r)
			return
		}
		v := &visit{Client: h.client(r, s.token), h: h, w: w, r: r, ctx: r.Context(), now: h.config.Now().In(zoneOf(r))}
		if v.who, err = v.CurrentToken(v.ctx); api.HasCode(err, api.CodeUnauthorized) {
			endSession(w, r)
			h.toLogin(w, r, "ended")
			return
		}
		if r.Method != http.MethodGet && !s.sameForm(r) {
			h.refuseForm(w, r)
			return
		}
		v.frame = consoleFrame{CSRFToken: s.csrf, TimeZone: v.now.Location(), TokenDescription: whose(v.who), Notice: notices[r.FormValue("done")]}
		for _, p := range parts {
			if p.may(v) {
				v.frame.Sections = append(v.frame.Sections, p.part)
			}
		}
		if err == nil {
			err = show(v)
		}
		if err != nil {
			v.fail(err)
		}
	}
}

// zoneOf is the time zone of a browser, which static/console.js keeps in a cookie; UTC: there is none, because the browser runs no scripts.
func zoneOf(r *http.Request) *time.Location {
	c, err := r.Cookie("zone")
	if err != nil || c.Value == "Local" { // that would be the node's
		return time.UTC
	}
	zone, err := time.LoadLocation(c.Value)
	if err != nil {
		return time.UTC
	}
	return zone
}

// toLogin leads to the log-in, and then back to the page. A browser that has just signed in and shows no
// cookie did not keep it.
func (h *Handler) toLogin(w http.ResponseWriter, r *http.Request, why string) {
	query := url.Values{}
	if r.URL.Query().Get("in") != "" {
		why = "kept"
	}
	if why != "" {
		query.Set(why, "1")
	}
	if r.Method == http.MethodGet && r.URL.Path != "/" {
		query.Set("next", r.URL.RequestURI())
	}
	address := url.URL{Path: "/login", RawQuery: query.Encode()}
	http.Redirect(w, r, address.String(), http.StatusSeeOther)
}

// == What a token may do ==

func (v *visit) admin() bool { return v.who.Scope == "admin" }

// ownTenant is the tenant of a tenant's token; empty: it is another token.
func (v *visit) ownTenant() string {
	id, _ := strings.CutPrefix(v.who.Scope, "tenant:")
	if id == v.who.Scope {
		return ""
	}
	return id
}

// reads says whether the token may look at the whole platform.
func (v *visit) reads() bool {
	return v.admin() || v.who.Scope == "read" || v.who.Scope == "support"
}

// helps says whether the token may have authd check customers' DNS, and make set-up links.
func (v *visit) helps() bool { return v.changes() || v.who.Scope == "support" }

// changes says whether the token may change its domains.
func (v *visit) changes() bool { return v.admin() || v.ownTenant() != "" }

// parts are those of the console, with who may see each.
var parts = []struct {
	part
	may func(*visit) bool
}{
	{part{"/", "Overview"}, func(v *visit) bool { return v.reads() || v.changes() }},
	{part{"/domains", "Domains"}, func(v *visit) bool { return v.reads() || v.changes() }},
	{part{"/tenants", "Tenants"}, (*visit).reads},
	{part{"/rotations", "Rotations"}, func(v *visit) bool { return v.reads() || v.changes() }},
	{part{"/cluster", "Cluster"}, (*visit).reads},
	{part{"/audit", "Audit"}, (*visit).helps},
}

// whose says whose token it is, and what it may do.
func whose(t api.Token) string {
	name := t.Note
	if name == "" {
		name = "token " + t.ID
	}
	switch t.Scope {
	case "admin":
		return name + ", may change everything"
	case "read":
		return name + ", may look and change nothing"
	case "support":
		return name + ", may look, check DNS and make set-up links"
	case "signer":
		return name + ", a mail server's token"
	case "backup":
		return name + ", may only save backups"
	case "edge":
		return name + ", a web server’s token"
	case "metrics":
		return name + ", may only read metrics"
	}
	return name + ", may change what belongs to " + strings.TrimPrefix(t.Scope, "tenant:")
}

// show writes a page of the console.
func (v *visit) show(part, name string, data any) error {
	v.reply(http.StatusOK, part, name, data)
	return nil
}

func (v *visit) reply(status int, part, name string, data any) {
	v.frame.CurrentSection = part
	v.h.show(v.w, status, name, webui.Brand(v.ctx, v.Client), &v.frame, data)
}

// showResult says what a check found. Only good news looks good.
func (v *visit) showResult(good bool, text string) {
	if good {
		v.frame.Notice = text
	} else {
		v.frame.Warning = text
	}
}

// goTo ends a form: the browser gets a page that it can load again. A path may have parts of an address that
// somebody else wrote.
func (v *visit) goTo(path string, done string) error {
	if done != "" {
		path += "?done=" + done
	}
	http.Redirect(v.w, v.r, localPath(path), http.StatusSeeOther)
	return nil
}

// trouble is a page that says why there is no other.
type trouble struct {
	Title, Text string
	Choices     []choice // where there are several things of a name
}

type choice struct{ Path, Text string }

// fail says in words what went wrong.
func (v *visit) fail(err error) {
	p, refused := errors.AsType[*api.Problem](err)
	if !refused {
		v.h.config.Logger.Error("a page of the console could not ask the API", "page", v.r.Pattern, "error", err)
		v.reply(http.StatusBadGateway, "", "trouble", trouble{Title: "This page could not load its data", Text: "Load it again. If that does not help, the node’s log says more."})
		return
	}
	out := trouble{Title: "That did not work", Text: v.sentence(p.Detail)}
	switch p.Code {
	case api.CodeForbidden:
		out.Title = "Your token does not allow this"
		out.Text = fmt.Sprintf("You are signed in with %s. Ask an administrator.", v.frame.TokenDescription)
	case api.CodeNotFound:
		out.Title = "There is nothing here"
	case api.CodeAmbiguous:
		out.Title, out.Text = "Several domains have this name", "Several tenants have added this name. Choose a domain:"
		for _, id := range p.Conflicts {
			if d, err := v.Domain(v.ctx, id); err == nil {
				out.Choices = append(out.Choices, choice{"/domains/" + id, fmt.Sprintf("%s of %s (%s)", d.Domain, d.Tenant, stateOf(d).Label)})
			}
		}
	case api.CodeNoLeader, api.CodeNotCommitted, api.CodeWritesStopped:
		out.Title = "Nothing can be changed now"
		out.Text = "DNS answers as before. " + out.Text
	case api.CodeOutcomeUnknown:
		out.Title = "It is not known whether this was done"
		out.Text = "Check before you repeat it. " + out.Text
	case api.CodeTooManyRequests:
		out.Title = "This node is overloaded"
	}
	v.reply(p.Status, "", "trouble", out)
}
