package mailsim

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/cli"
	"authd/internal/web/console"
	"authd/internal/web/setuppage"
	"authd/internal/web/webui"
	"authd/internal/web/webui/webuitest"
)

// This file has the pages, the command line and the webhook receiver of views_test.go.

// A realHost runs what needs sockets outside the synctest bubble, whose clock would stop while a
// socket is open.
type realHost struct {
	url       string
	commands  chan []string
	requests  chan *http.Request // of the running command
	responses chan *httptest.ResponseRecorder
	exits     chan commandExit

	mu       sync.Mutex
	webhooks map[string]api.WebhookData // the newest by domain ID; guarded by mu

	domainAfterCommand api.Domain  // from the last response that had one
	wasToldOfRepair    atomic.Bool // some webhook had needs_repair
}

type commandExit struct {
	code   int
	output string
}

func newRealHost(t *testing.T) *realHost {
	h := &realHost{
		commands:  make(chan []string),
		requests:  make(chan *http.Request),
		responses: make(chan *httptest.ResponseRecorder),
		exits:     make(chan commandExit),
		webhooks:  map[string]api.WebhookData{},
	}
	server := httptest.NewServer(h)
	h.url = server.URL
	t.Setenv("AUTHD_ADDR", h.url)
	t.Setenv("AUTHD_TOKEN", "replaced")
	t.Cleanup(server.Close)
	t.Cleanup(func() { close(h.commands) })
	go func() {
		for args := range h.commands {
			var out strings.Builder
			code := cli.Run(t.Context(), args, strings.NewReader(""), &out, &out)
			h.exits <- commandExit{code, out.String()}
		}
	}()
	return h
}

func (h *realHost) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Connection", "close")
	body, _ := io.ReadAll(r.Body) // a truncated body fails to decode
	if r.URL.Path == "/webhook" {
		var m api.WebhookMessage
		if json.Unmarshal(body, &m) == nil && m.Data.Domain != nil {
			h.wasToldOfRepair.CompareAndSwap(false, m.Data.Domain.NeedsRepair)
			h.mu.Lock()
			defer h.mu.Unlock()
			if m.Data.Version >= h.webhooks[m.Data.DomainID].Version {
				h.webhooks[m.Data.DomainID] = m.Data
			}
		}
		return
	}
	detached := httptest.NewRequest(r.Method, r.URL.RequestURI(), bytes.NewReader(body))
	detached.Header = r.Header.Clone()
	h.requests <- detached
	response := <-h.responses
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	w.Write(response.Body.Bytes())
}

func (h *realHost) lastWebhook(id string) api.Domain {
	h.mu.Lock()
	defer h.mu.Unlock()
	return *cmp.Or(h.webhooks[id].Domain, &api.Domain{})
}

// A viewSim is a simulation with one customer, who is seen through every client.
type viewSim struct {
	*sendingSim
	c           *simCustomer
	foreignName string // a name below the customer's domain that another tenant has verified
	host        *realHost
	pages       http.Handler
	setupSecret string
}

func newViewSim(sim *sendingSim, host *realHost, kind customerKind) *viewSim {
	s := &viewSim{sendingSim: sim, host: host}
	hook := `{"url":"` + host.url + `/webhook","event_types":["domain.added","domain.problems_changed"]}`
	s.MustDo(http.StatusCreated, "POST", "/v1/webhooks", hook)
	s.c = s.addCustomer(kind)
	s.setupSecret = s.AddSetupLink(s.c.domain)

	s.foreignName = "agency." + s.c.domain
	agency := api.NewDomain{
		Tenant:      s.customers[0].tenant,
		FromAddress: s.foreignName,
		Mode:        api.ModeCNAME,
		Pool:        "main",
	}
	reply := s.MustDo(http.StatusCreated, "POST", "/v1/domains", servertest.MustJSON(s.T, agency))
	if kind == withCNAMEs { // in a delegated zone it remains a claim, which must not matter
		s.zones.add(servertest.Decode[api.Domain](s, reply).Records...)
	}

	config := webui.Config{
		APITransport: s.Handler.InProcessTransport,
		Appearance:   s.Handler.Appearance,
		Logger:       s.logger,
		Now:          time.Now,
		Catalog:      s.Handler.Catalog(),
	}
	setupPages, err := setuppage.New(config)
	s.must(err)
	consolePages, err := console.New(console.Config{
		Config:          config,
		DeriveKey:       s.DerivedKey,
		SessionEnded:    s.Handler.SessionEnded,
		EndSession:      s.Handler.EndSession,
		RedeemLoginCode: func(string) (string, bool) { return "", false },
	})
	s.must(err)
	s.pages = webuitest.Handler(s.T, consolePages, setupPages)
	return s
}

// runCommand runs authd as an admin with the given arguments, and returns its exit code and output.
func (s *viewSim) runCommand(args string) (int, string) { return s.runArgs(strings.Fields(args)) }

func (s *viewSim) runArgs(args []string) (int, string) {
	s.host.domainAfterCommand = api.Domain{}
	s.host.commands <- args
	for {
		select {
		case exit := <-s.host.exits:
			return exit.code, exit.output
		case r := <-s.host.requests:
			r.Header.Set("Authorization", "Bearer "+s.Tokens["admin"])
			w := httptest.NewRecorder()
			s.Handler.ServeHTTP(w, r)
			var d api.Domain
			if json.Unmarshal(w.Body.Bytes(), &d) == nil && d.Status != "" { // other responses have none
				s.host.domainAfterCommand = d
			}
			s.host.responses <- w
		}
	}
}

func (s *viewSim) setupPageText() string {
	w := webuitest.Browse(s.pages, "/s/"+s.setupSecret, nil)
	return webuitest.Text(webuitest.Parse(s.T, w.Body.String()))
}

// consoleText logs in, and returns the text of the first element of a page whose attribute has the
// given value.
func (s *viewSim) consoleText(path, attribute, value string) string {
	login := webuitest.Browse(s.pages, "/login", url.Values{"token": {s.Tokens["admin"]}})
	r := httptest.NewRequest("GET", "https://setup.acme.example"+path, nil)
	for _, cookie := range login.Result().Cookies() {
		r.AddCookie(cookie)
	}
	w := httptest.NewRecorder()
	s.pages.ServeHTTP(w, r)
	matches := func(n *html.Node) bool { return webuitest.Attr(n, attribute) == value }
	found := webuitest.FindAll(webuitest.Parse(s.T, w.Body.String()), matches)
	if len(found) == 0 {
		s.Fatalf("login = %d, and %s = %d %s", login.Code, path, w.Code, w.Body)
	}
	return webuitest.Text(found[0])
}
