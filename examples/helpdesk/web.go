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

const (
	maxRequestSize = 128 << 10
	signUpLifetime = day
)

// A signUp is a form that anyone may have filled in. It becomes a customer only through the link
// that is mailed to Address.
type signUp struct {
	ID, Name, Address string
	Expires           time.Time
}

// A customer is an account. Its ID is also that of its tenant in authd.
type customer struct {
	ID, Name, Address string
	Standing          standing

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
func (h *helpdesk) link(page, id string) string {
	return h.baseURL + "/" + page + "/" + h.db.token(page, id)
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
	handleLink(mux, h.db, "GET /confirm/{token}", signUps, h.showConfirmation)
	handleLink(mux, h.db, "POST /confirm/{token}", signUps, h.confirm)
	handleLink(mux, h.db, "GET /account/{token}", customers, h.showAccount)
	handleLink(mux, h.db, "POST /account/{token}", customers, h.sendReply)
	handleLink(mux, h.db, "POST /account/{token}/setup", customers, h.setUpDomain)
	handleLink(mux, h.db, "GET /operator/{token}", customers, h.showOperatorPage)
	handleLink(mux, h.db, "POST /operator/{token}", customers, h.resume)
	handleLink(mux, h.db, "POST /operator/{token}/lift", customers, h.liftSuppression)
	protected := http.NewCrossOriginProtection().Handler(http.MaxBytesHandler(mux, maxRequestSize))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", "script-src 'none'; frame-ancestors 'none'")
		w.Header().Set("Referrer-Policy", "same-origin")
		w.Header().Set("Cache-Control", "no-store")
		protected.ServeHTTP(w, r)
	})
}

// handleLink serves a pattern that begins with a secret link. It passes serve the link's row of t.
func handleLink[T any](mux *http.ServeMux, db *store, pattern string, t table[T],
	serve func(http.ResponseWriter, *http.Request, T) error) {
	page := strings.Split(pattern, "/")[1]
	mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		id, ok := db.verifyToken(page, r.PathValue("token"))
		if !ok {
			http.NotFound(w, r)
			return
		}
		row, err := t.load(db, id)
		if err == nil {
			err = serve(w, r, row)
		}
		if err != nil {
			writeError(w, err)
		}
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

// signUp only mails a link. The person who filled in the form may be a stranger, and gets nothing.
func (h *helpdesk) signUp(w http.ResponseWriter, r *http.Request) error {
	s := signUp{
		ID:      newID(),
		Name:    r.PostFormValue("name"),
		Address: r.PostFormValue("address"),
		Expires: time.Now().Add(signUpLifetime),
	}
	if !namePattern.MatchString(s.Name) || !isAddress(s.Address) {
		return refusal("enter a plain name and an email address")
	}
	err := h.db.update(func(tx *txn) error {
		// The owner of the address may not have asked for mail, so send little, and no text from the form.
		// Mail to a made-up "+tag" may reach nobody, so it must not use up the plain address's turn.
		mailbox := mailboxOf(s.Address)
		isFirstForMailbox := isFirst(tx, "signup "+mailbox, time.Hour)
		isFirstWithoutTag := strings.EqualFold(s.Address, mailbox) && isFirst(tx, "plain signup "+mailbox, time.Hour)
		if !isFirstForMailbox && !isFirstWithoutTag {
			return refusal("this address was just used; try again in an hour")
		}
		signUps.put(tx, s.ID, s)
		text := "If you have just signed up, open this link. Do not pass it on.\n\n" + h.link("confirm", s.ID)
		return h.enqueue(tx, h.ownTenant, s.Address, "Confirm your address", text)
	})
	if err != nil {
		return err
	}
	return pages.ExecuteTemplate(w, "mailed", s.Address)
}

const errLinkExpired = refusal("this link has expired; sign up again")

// showConfirmation only shows a button, because virus scanners open the links in incoming mail.
func (h *helpdesk) showConfirmation(w http.ResponseWriter, r *http.Request, s signUp) error {
	if time.Now().After(s.Expires) {
		return errLinkExpired
	}
	return pages.ExecuteTemplate(w, "confirm", s)
}

// confirm creates the account, and is the only way into it. It can be repeated.
func (h *helpdesk) confirm(w http.ResponseWriter, r *http.Request, s signUp) error {
	if time.Now().After(s.Expires) {
		return errLinkExpired
	}
	tenant := api.AddTenantRequest{ID: s.ID, Name: s.Name, Pool: h.pool}
	if _, err := h.authd.AddTenant(r.Context(), tenant); err != nil {
		return err
	}
	err := h.updateCustomer(s.ID, func(c *customer) {
		c.ID = s.ID
		c.Name = s.Name
		c.Address = s.Address
	})
	if err != nil {
		return err
	}
	http.Redirect(w, r, h.link("account", s.ID), http.StatusSeeOther)
	return nil
}

func (h *helpdesk) showAccount(w http.ResponseWriter, r *http.Request, c customer) error {
	sender, err := h.senders.get(r.Context(), c, false)
	logError("ask for sender", err)
	return pages.ExecuteTemplate(w, "account", map[string]any{"Customer": c, "Action": sender.Action, "Path": r.URL.Path})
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

func (h *helpdesk) showOperatorPage(w http.ResponseWriter, r *http.Request, _ customer) error {
	data := map[string]any{"Path": r.URL.Path}
	err := h.db.view(func(tx *txn) error {
		data["Customers"] = customers.all(tx)
		data["Suppressed"] = suppressed.all(tx)
		data["Inbox"] = inbox.all(tx)
		return nil
	})
	if err != nil {
		return err
	}
	return pages.ExecuteTemplate(w, "operator", data)
}

// liftSuppression lets a customer write to an address again.
func (h *helpdesk) liftSuppression(w http.ResponseWriter, r *http.Request, operator customer) error {
	err := h.db.update(func(tx *txn) error {
		suppressed.delete(tx, r.PostFormValue("key"))
		return nil
	})
	if err != nil {
		return err
	}
	http.Redirect(w, r, h.link("operator", operator.ID), http.StatusSeeOther)
	return nil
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
