package main

import (
	_ "embed"
	"errors"
	"html/template"
	"net/http"
	"regexp"
	"strings"
	"time"

	"authd/api"
)

const maxRequestSize = 128 << 10

// A customer is an account. Its ID is also that of its tenant in authd.
type customer struct {
	ID, Name, Address string
	Confirmed         bool // the customer has followed a link that was mailed to Address
	Standing          standing
	DomainStatus      api.DomainStatus
	DomainCanSend     bool

	Queued, Sent, Failed, Bounces, Complaints int
}

type standing string

const (
	active     standing = ""
	suspending standing = "suspending" // suspended here, but not yet in authd
	suspended  standing = "suspended"
)

// Percent returns n as a percentage of the sent messages.
func (c customer) Percent(n int) float64 { return 100 * float64(n) / float64(max(c.Sent, n, 1)) }

func (h *helpdesk) updateCustomer(id string, change func(*customer)) error {
	return h.db.update(func(tx *txn) error {
		c, _ := customers.get(tx, id)
		change(&c)
		customers.put(tx, id, c)
		return nil
	})
}

var (
	//go:embed pages.html
	pagesHTML string
	pages     = template.Must(template.New("").Parse(pagesHTML))

	// Input for a header must not break its line. A name must not look like an address, or hide one
	// in an encoded word (RFC 2047).
	subjectPattern = regexp.MustCompile(`^\P{Cc}{1,200}$`)
	namePattern    = regexp.MustCompile(`^[^\pC@<>="\\]{1,60}$`)
	addressPattern = regexp.MustCompile(`^\w[\w'+-]*(\.[\w'+-]+)*@[a-zA-Z0-9-]+(\.[a-zA-Z0-9-]+)+$`)
)

func isAddress(s string) bool { return len(s) <= 254 && addressPattern.MatchString(s) }

// link returns the secret URL of a page. Such links stand in for your application's login.
func (h *helpdesk) link(page, tenant string) string {
	return h.baseURL + "/" + page + "/" + h.db.token(page, tenant)
}

func (h *helpdesk) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /webhook", h.serveWebhook)
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		logError("show page", pages.ExecuteTemplate(w, "signup", nil))
	})
	mux.HandleFunc("POST /{$}", func(w http.ResponseWriter, r *http.Request) {
		if err := h.signUp(w, r); err != nil {
			writeError(w, err)
		}
	})
	for pattern, serve := range map[string]func(http.ResponseWriter, *http.Request, customer) error{
		"GET /account/{token}":        h.showAccount,
		"POST /account/{token}":       h.sendReply,
		"POST /account/{token}/setup": h.setUpDomain,
		"GET /confirm/{token}":        h.showConfirmation,
		"POST /confirm/{token}":       h.confirm,
		"GET /operator/{token}":       h.showRates,
		"POST /operator/{token}":      h.resume,
	} {
		page := strings.Split(pattern, "/")[1]
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			id, ok := h.db.verifyToken(page, r.PathValue("token"))
			if !ok {
				http.NotFound(w, r)
				return
			}
			c, err := customers.load(h.db, id)
			if err == nil {
				err = serve(w, r, c)
			}
			if err != nil {
				writeError(w, err)
			}
		})
	}
	protected := http.NewCrossOriginProtection().Handler(http.MaxBytesHandler(mux, maxRequestSize))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", "script-src 'none'; frame-ancestors 'none'")
		w.Header().Set("Referrer-Policy", "same-origin")
		w.Header().Set("Cache-Control", "no-store")
		protected.ServeHTTP(w, r)
	})
}

func writeError(w http.ResponseWriter, err error) {
	if _, ok := errors.AsType[refusal](err); ok || api.HasCode(err, api.CodeInvalid) {
		http.Error(w, err.Error(), http.StatusUnprocessableEntity)
		return
	}
	logError("request failed", err)
	http.Error(w, "something went wrong; try again later", http.StatusServiceUnavailable)
}

func (h *helpdesk) signUp(w http.ResponseWriter, r *http.Request) error {
	c := customer{ID: newID(), Name: r.PostFormValue("name"), Address: r.PostFormValue("address")}
	if !namePattern.MatchString(c.Name) || !isAddress(c.Address) {
		return refusal("enter a plain name and an email address")
	}
	tenant := api.AddTenantRequest{ID: c.ID, Name: c.Name, Pool: h.pool}
	if _, err := h.authd.AddTenant(r.Context(), tenant); err != nil {
		return err
	}
	err := h.db.update(func(tx *txn) error {
		// The address may be a stranger's, so it gets little mail, and no text from the form.
		if !isFirst(tx, "signup "+mailboxOf(c.Address), time.Hour) {
			return refusal("this address was just used; try again in an hour")
		}
		customers.put(tx, c.ID, c)
		text := "If you have just signed up, open this link:\n\n" + h.link("confirm", c.ID)
		return h.enqueue(tx, h.ownTenant, c.Address, "Confirm your address", text)
	})
	if err != nil {
		logError("delete unused tenant", h.authd.DeleteTenant(h.ctx, c.ID))
		return err
	}
	http.Redirect(w, r, h.link("account", c.ID), http.StatusSeeOther)
	return nil
}

// showConfirmation only shows a button, because virus scanners open the links in incoming mail.
func (h *helpdesk) showConfirmation(w http.ResponseWriter, r *http.Request, c customer) error {
	return pages.ExecuteTemplate(w, "confirm", c)
}

func (h *helpdesk) confirm(w http.ResponseWriter, r *http.Request, c customer) error {
	if err := h.updateCustomer(c.ID, func(c *customer) { c.Confirmed = true }); err != nil {
		return err
	}
	http.Redirect(w, r, r.URL.Path, http.StatusSeeOther)
	return nil
}

func (h *helpdesk) showAccount(w http.ResponseWriter, r *http.Request, c customer) error {
	return pages.ExecuteTemplate(w, "account", map[string]any{"Customer": c, "Path": r.URL.Path})
}

// setUpDomain leads to authd's setup page. Adding a domain again only returns a new link.
func (h *helpdesk) setUpDomain(w http.ResponseWriter, r *http.Request, c customer) error {
	added, err := h.authd.AddDomain(r.Context(), api.NewDomain{Tenant: c.ID, FromAddress: c.Address})
	if err != nil {
		return err
	}
	if added.SetupURL == "" {
		return errors.New("authd does not know the URL of its setup pages")
	}
	http.Redirect(w, r, added.SetupURL, http.StatusSeeOther)
	return nil
}

func (h *helpdesk) sendReply(w http.ResponseWriter, r *http.Request, c customer) error {
	to, subject := r.PostFormValue("to"), r.PostFormValue("subject")
	if !isAddress(to) || !subjectPattern.MatchString(subject) {
		return refusal("enter one email address and a short subject")
	}
	err := h.db.update(func(tx *txn) error { return h.enqueue(tx, c.ID, to, subject, r.PostFormValue("body")) })
	if err != nil {
		return err
	}
	http.Redirect(w, r, r.URL.Path, http.StatusSeeOther)
	return nil
}

func (h *helpdesk) showRates(w http.ResponseWriter, r *http.Request, _ customer) error {
	return h.db.view(func(tx *txn) error { return pages.ExecuteTemplate(w, "operator", customers.all(tx)) })
}

// resume ends a suspension, and starts the customer's rates afresh.
func (h *helpdesk) resume(w http.ResponseWriter, r *http.Request, _ customer) error {
	c, err := customers.load(h.db, r.PostFormValue("tenant"))
	if err != nil {
		return err
	}
	if c.Standing != suspended {
		return refusal("this customer is not suspended")
	}
	if _, err := h.authd.UpdateTenant(r.Context(), c.ID, api.TenantPatch{Suspended: new(false)}); err != nil {
		return err
	}
	_, err = h.senders.get(r.Context(), c, true) // replaces a cached rejection
	logError("refresh sender", err)
	err = h.updateCustomer(c.ID, func(c *customer) {
		c.Standing = active
		c.Sent, c.Bounces, c.Complaints = 0, 0, 0
	})
	if err != nil {
		return err
	}
	http.Redirect(w, r, r.URL.Path, http.StatusSeeOther)
	return nil
}
