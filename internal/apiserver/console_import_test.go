package apiserver_test

import (
	"bytes"
	"fmt"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

// sendImport sends a form of the import, as a browser does. The name of a file makes it one.
func (d *desk) sendImport(field, file, text string) shownPage {
	d.Helper()
	var body bytes.Buffer
	form := multipart.NewWriter(&body)
	if err := form.WriteField("csrf", d.open("GET", "/", nil).valueOf("csrf")); err != nil {
		d.Fatal(err)
	}
	part, err := form.CreateFormField(field)
	if file != "" {
		part, err = form.CreateFormFile(field, file)
	}
	if err != nil {
		d.Fatal(err)
	}
	fmt.Fprint(part, text)
	if err := form.Close(); err != nil {
		d.Fatal(err)
	}
	r := httptest.NewRequest("POST", "https://console.example/import", &body)
	r.Header.Set("Content-Type", form.FormDataContentType())
	r.Header.Set("Sec-Fetch-Site", "same-origin")
	for _, c := range d.cookies {
		r.AddCookie(c)
	}
	w := httptest.NewRecorder()
	d.pages.ServeHTTP(w, r)
	return d.read(w, "/import")
}

// valueOf is the value of an input, empty if there is none.
func (p shownPage) valueOf(name string) string {
	for _, in := range p.all("input") {
		if attribute(in, "name") == name {
			return attribute(in, "value")
		}
	}
	return ""
}

func TestAFileOfManyDomainsIsShownAndThenAdded(t *testing.T) {
	h := newHouse(t)
	h.Claim("acme", "send.there.example", "delegated")
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	if !strings.Contains(desk.open("GET", "/domains", nil).text, "Add many from a file") {
		t.Error("no button leads to the import")
	}
	var file strings.Builder
	file.WriteString("\ufeffTenant;Domain\r\nacme;send.there.example\r\nacme;wrong..example\r\nacme;a.example;more\r\n")
	const many = 5000
	for i := range many {
		fmt.Fprintf(&file, "newcomer;send.customer%d.example\r\n", i)
	}
	p := desk.sendImport("file", "customers.csv", file.String())
	for _, want := range []string{"Add 5,000 domains?", "1 domain of the file was there already", "2 lines with a mistake", "1 new tenant is added too: newcomer.", "domain: parsing name", "put cells that contain", "send.customer0.example", "And 4,800 more"} {
		if p.status != http.StatusOK || !strings.Contains(p.text, want) {
			t.Errorf("%d, without %q: %.2000s", p.status, want, p.text)
		}
	}
	if a := h.Ask("GET", "/v1/tenants/newcomer", ""); a.Code != http.StatusNotFound {
		t.Errorf("the check changed something: %d %s", a.Code, a.Body)
	}
	items := p.valueOf("items")
	for _, want := range []string{"5,000 domains added", "0 domains added"} { // a second click changes nothing
		if p := desk.sendImport("items", "", items); !strings.Contains(p.text, want) {
			t.Errorf("%d, without %q: %.2000s", p.status, want, p.text)
		}
	}
	if got := servertest.Read[api.Tenant](h, h.Must(http.StatusOK, "GET", "/v1/tenants/newcomer", "")).Domains; got != many {
		t.Errorf("the tenant has %d domains", got)
	}
}

func TestBadFilesSayWhatIsWrongWithThem(t *testing.T) {
	h := newHouse(t)
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	for text, want := range map[string]string{
		"":                          "The file is empty",
		"tenant,domain\n":           "there are no domains below it",
		"PK\x03\x04\x00\x06":        "save the list as CSV",
		"send.a.example\n":          `column "tenant" is missing`,
		"tenant,domain\nacme,M\xfc": "save the file as UTF-8",
		"tenant,domain,key_file\nacme,a.example,a.pem":                      "use authd domain import",
		"tenant,domain\n" + strings.Repeat("acme,a.example\n", 1<<20+1<<17): "larger than 16 MB",
	} {
		if p := desk.sendImport("file", "customers.csv", text); !strings.Contains(p.text, want) {
			t.Errorf("%.40q: %d, without %q: %.500s", text, p.status, want, p.text)
		}
	}
}

func TestOnlyAdminsImport(t *testing.T) {
	h := newHouse(t)
	for _, scope := range []string{"support", "read", "tenant:acme"} {
		desk := newDesk(h)
		desk.signIn(h.Grant(accounts.AccessToken{Scope: accounts.Scope(scope)}))
		if strings.Contains(desk.open("GET", "/domains", nil).text, "from a file") {
			t.Errorf("%s is offered the import", scope)
		}
		for _, p := range []shownPage{desk.open("GET", "/import", nil), desk.sendImport("file", "x.csv", "tenant,domain\nacme,a.example\n"), desk.sendImport("items", "", `[{"tenant":"acme","domain":"a.example"}]`)} {
			if p.status != http.StatusForbidden {
				t.Errorf("%s: %d %s", scope, p.status, p.text)
			}
		}
	}
}
