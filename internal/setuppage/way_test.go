package setuppage

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"authd/internal/webui/webuitest"
)

// The link in a customer's e-mail says nothing of what the customer chose.
func TestTheLinkOpensWithTheRecordsThatTheCustomerChose(t *testing.T) {
	f := &webuitest.FakeAPI{Responses: map[string]any{"GET /v1/setup": aliasing(), "PUT /v1/setup/way": aliasing()}}
	h := newFakeHandler(t, f)
	var kept []*http.Cookie
	open := func(path string) string {
		r := httptest.NewRequest(http.MethodGet, "https://setup.acme.example"+path, nil)
		for _, c := range kept {
			r.AddCookie(c)
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		return w.Body.String()
	}
	const pasting = `data-view="setup-paste-`
	for _, step := range []struct {
		way    string
		pastes bool
	}{{"paste", true}, {"cname", false}} {
		kept = webuitest.Browse(h, "/s/secret/way", url.Values{"way": {step.way}}).Result().Cookies()
		if len(kept) != 1 || kept[0].Path != "/s/secret" || !kept[0].Secure || !kept[0].HttpOnly {
			t.Fatalf("%s: the browser keeps %v", step.way, kept)
		}
		if kept[0].MaxAge < 0 {
			kept = nil
		}
		if got := strings.Contains(open("/s/secret"), pasting); got != step.pastes {
			t.Errorf("after the choice of %s, the page shows TXT records: %t", step.way, got)
		}
	}
}
