package domains_test

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
	"authd/state/health"
)

func TestSearchFindsMatchesAndIsolatesTenants(t *testing.T) {
	h := newFixture(t)
	own := h.AddDelegatedDomain("acme", "send.initech.example")
	h.AddDelegatedDomain("globex", "send.initrode.example")
	search := func(role, text string) string {
		found := servertest.Decode[api.DomainList](h, h.DoAs(role, "GET", "/v1/domains?q="+text, ""))
		var out []string
		for _, d := range found.Items {
			out = append(out, d.Name)
		}
		text, _, _ = strings.Cut(text, "&")
		for _, t := range servertest.Decode[api.TenantList](h, h.DoAs(role, "GET", "/v1/tenants?q="+text, "")).Items {
			out = append(out, t.ID)
		}
		return strings.Join(out, " ")
	}
	for _, c := range []struct{ role, text, want string }{
		{"admin", "init", "send.initech.example send.initrode.example"},
		{"app", "init&tenant=acme", "send.initech.example"},
		{"app", "rode&tenant=acme", ""},
		{"staff", "glob", "globex"},
		{"admin", own.ID + ".ns1.p-dns.test", "send.initech.example"},
		{"app", own.ID + "&tenant=globex", ""},
		{"admin", "info@send.initech.example", "send.initech.example"},
		{"admin", "Ada%20%3Cada@initech.example%3E", "send.initech.example"},
		{"admin", "https://www.initech.example:8443/shop?a=b", "send.initech.example"},
		{"admin", "news.send.initech.example.", "send.initech.example"},
		{"app", "news.send.initech.example&tenant=acme", "send.initech.example"},
		{"app", "news.send.initrode.example&tenant=acme", ""},
		{"admin", "news.another.example", ""},
		{"admin", "example", "send.initech.example send.initrode.example"},
		{"admin", "nitech", "send.initech.example"},
		{"admin", ".", ""},
		{"admin", "%00%ff", ""},
		{"admin", "%20", ""},
	} {
		if got := search(c.role, c.text); got != c.want {
			t.Errorf("search for %q as %s = %q, want %q", c.text, c.role, got, c.want)
		}
	}
	if got := h.Do("GET", "/v1/domains?q=init&cursor=MTph", "").Code; got != http.StatusUnprocessableEntity {
		t.Errorf("search with a cursor = %d, want 422", got)
	}
}

// Every part of a name, as people write it, finds the domains whose names have that part.
func TestSearchFindsEveryPartOfName(t *testing.T) {
	h := newFixture(t)
	written := map[string]string{} // by ID
	for _, name := range []string{"send.initech.example", "lunar-wines.example", "wines.test", "send.bücher.example"} {
		written[h.AddDomain("acme", name, api.ModeCNAME).ID] = name
	}
	for _, text := range []string{"send.init", "büch", "BÜCH", "üche", "send.büch", "wines", "ar-win", "tech.ex", "d.i"} {
		var want []string
		for _, name := range written {
			if strings.Contains(name, strings.ToLower(text)) {
				want = append(want, name)
			}
		}
		for _, filter := range []string{"", "&tenant=acme"} {
			var got []string
			path := "/v1/domains?q=" + url.QueryEscape(text) + filter
			for _, d := range servertest.Decode[api.DomainList](h, h.MustDo(http.StatusOK, "GET", path, "")).Items {
				got = append(got, written[d.ID])
			}
			slices.Sort(got)
			if slices.Sort(want); len(want) == 0 || !slices.Equal(got, want) {
				t.Errorf("search for %q%s = %q, want %q", text, filter, got, want)
			}
		}
	}
}

func TestSearchTriesParentsBeforeParts(t *testing.T) {
	h := newFixture(t)
	for _, name := range []string{"shop.example", "email.shop.example", "lunar-wines.example"} {
		h.AddDomain("acme", name, api.ModeCNAME)
	}
	for text, want := range map[string][]string{
		"mail.shop.example": {"email.shop.example", "shop.example"},
		"wines.example":     {"lunar-wines.example"},
		"www.wines.example": nil,
		"a@wines.example":   nil,
	} {
		for _, filter := range []string{"", "&tenant=acme"} {
			var got []string
			for _, d := range servertest.Decode[api.DomainList](h, h.Do("GET", "/v1/domains?q="+text+filter, "")).Items {
				got = append(got, d.Name)
			}
			if slices.Sort(got); !slices.Equal(got, want) {
				t.Errorf("search for %q%s = %q, want %q", text, filter, got, want)
			}
		}
	}
}

// A short name is part of many others, which must not hide it.
func TestSearchFindsBeginningsFirst(t *testing.T) {
	h := newFixture(t)
	for i := range domains.MaxSearchResults + 5 {
		h.AddDomain("globex", fmt.Sprintf("a%dshop.example", i), api.ModeCNAME)
		h.AddDomain("globex", fmt.Sprintf("shop.a%d.example", i), api.ModeCNAME)
	}
	want := h.AddDomain("acme", "send.shopper.co.uk", api.ModeCNAME)
	for _, text := range []string{"shop", "sho", "SHOP"} {
		found := servertest.Decode[api.DomainList](h, h.MustDo(http.StatusOK, "GET", "/v1/domains?q="+text, ""))
		if found.Items[0].ID != want.ID || !found.Truncated {
			t.Errorf("search for %q finds %s first, truncated = %t; want %s, true",
				text, found.Items[0].Name, found.Truncated, want.Name)
		}
	}
}

// Claims of similar names by other tenants must not hide a customer's domain from the staff.
func TestSearchFindsVerifiedDomainsFirst(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.ObserveRecords(h.AddDomain("acme", "send.initech.example", api.ModeCNAME), health.Good)
	for i := range domains.MaxSearchResults + 5 {
		h.AddDomain("globex", fmt.Sprintf("a%d.initech.example", i), api.ModeCNAME)
	}
	found := servertest.Decode[api.DomainList](h, h.MustDo(http.StatusOK, "GET", "/v1/domains?q=initech", ""))
	if len(found.Items) != domains.MaxSearchResults || !found.Truncated {
		t.Errorf("found %d domains, truncated = %t; want %d, true",
			len(found.Items), found.Truncated, domains.MaxSearchResults)
	}
	if found.Items[0].Tenant != "acme" {
		t.Errorf("first result = %+v, want the tenant acme", found.Items[0])
	}
}

func TestAuditLogListsLatestFirst(t *testing.T) {
	h := newFixture(t)
	h.AddDelegatedDomain("acme", "send.initech.example")
	h.AddDelegatedDomain("globex", "send.initrode.example")
	for _, role := range []string{"admin", "staff"} {
		forward := servertest.Decode[api.AuditPage](h, h.DoAs(role, "GET", "/v1/audit?limit=1000", ""))
		var backward []uint64
		query := "?newest_first=true&limit=2"
		for {
			page := servertest.Decode[api.AuditPage](h, h.DoAs(role, "GET", "/v1/audit"+query, ""))
			for _, e := range page.Items {
				backward = append(backward, e.Seq)
			}
			if page.NextCursor == nil {
				break
			}
			query = fmt.Sprintf("?newest_first=true&limit=2&before=%d", *page.NextCursor)
		}
		if len(backward) != len(forward.Items) || len(backward) == 0 {
			t.Fatalf("%s: listed %d events backward and %d forward, want the same nonzero number",
				role, len(backward), len(forward.Items))
		}
		for i, e := range forward.Items {
			if backward[len(backward)-1-i] != e.Seq {
				t.Errorf("%s: event %d from the end of the backward list has seq %d, want %d",
					role, i, backward[len(backward)-1-i], e.Seq)
			}
		}
	}
	if got := h.Do("GET", "/v1/audit?newest_first=true&after=3", "").Code; got != http.StatusUnprocessableEntity {
		t.Errorf("GET /v1/audit with both after and latest = %d, want 422", got)
	}
}

func TestTokenCanShowItself(t *testing.T) {
	h := newFixture(t)
	for _, role := range []string{"admin", "app", "staff", "signer"} {
		got := servertest.Decode[api.Token](h, h.DoAs(role, "GET", "/v1/tokens/self", ""))
		if got.Role != role || got.ID == "" {
			t.Errorf("GET /v1/tokens/self = %+v, want an ID and role %s", got, role)
		}
	}
}

func TestAuditLogFiltersByTypeAndActor(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.initech.example")
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"dmarc_policy":"v=DMARC1; p=none"}`)
	admin := servertest.Decode[api.Token](h, h.MustDo(http.StatusOK, "GET", "/v1/tokens/self", "")).ID
	for _, order := range []string{"", "&newest_first=true"} {
		for query, matches := range map[string]func(api.Event) bool{
			"type=domain.*":       func(e api.Event) bool { return strings.HasPrefix(e.Type, "domain.") },
			"type=domain.updated": func(e api.Event) bool { return e.Type == "domain.updated" },
			"type=key.*&actor=" + admin: func(e api.Event) bool {
				return strings.HasPrefix(e.Type, "key") &&
					e.Actor == admin
			},
			"actor=" + admin + "&type=zone.*": func(e api.Event) bool {
				return strings.HasPrefix(e.Type, "zone") &&
					e.Actor == admin
			},
		} {
			want := 0
			for _, e := range servertest.Decode[api.AuditPage](h,
				h.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000", "")).Items {
				if matches(e) {
					want++
				}
			}
			got := servertest.Decode[api.AuditPage](h,
				h.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000&"+query+order, "")).Items
			for _, e := range got {
				if !matches(e) {
					t.Errorf("filter %s%s listed %s by %s, which does not match", query, order, e.Type, e.Actor)
				}
			}
			if len(got) != want || want == 0 && !strings.Contains(query, "key") {
				t.Errorf("filter %s%s listed %d events, want %d, and at least one unless it is for keys",
					query, order, len(got), want)
			}
		}
	}
}
