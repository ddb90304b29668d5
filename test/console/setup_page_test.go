package console

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/cluster"
)

// finishedPage checks the customer's DNS, and returns the setup page, which must be finished.
func (c *setupCustomer) finishedPage(language string) htmlPage {
	c.Helper()
	c.SetTime(c.Now.Add(time.Minute)) // checks are rate limited
	c.MustDo(http.StatusOK, "POST", "/v1/domains/"+c.domainID+"/verify", "")
	page := c.open("GET", "/s/"+c.setupLink+"?language="+language, nil)
	if !strings.Contains(page.source, "data-done") {
		c.Fatalf("the setup is not finished:\n%s", page.mainText)
	}
	return page
}

// newFinishedCustomer returns the owner of boots.example, who has added all required CNAME records.
func newFinishedCustomer(t *testing.T) *setupCustomer {
	zones := customerZones{"boots.example": "@ MX 10 mail.boots.example."}
	c := newSetupCustomer(t, zones, "boots.example", "cname", "en")
	c.followInstructions(false)
	c.AdvanceTime(2 * time.Hour)
	c.RunKeyJobs()
	return c
}

// copyablePolicy returns the DMARC value that the page's button copies.
func (p *htmlPage) copyablePolicy() (text string) {
	for _, r := range p.copyableRecords() {
		if r[0] == "_dmarc" {
			text += r[1]
		}
	}
	return text
}

// A customer who pastes what the button copies must have a DMARC record afterward. If the platform
// collects reports, that record is a CNAME.
func TestMissingDMARCRecordCanBeCopied(t *testing.T) {
	for _, rrType := range []string{"TXT", "CNAME"} {
		synctest.Test(t, func(t *testing.T) {
			c := newFinishedCustomer(t)
			if rrType == "CNAME" {
				c.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"dmarc_report_host":"reports.p-dns.test"}`)
			}
			page := c.finishedPage("en")
			value := page.copyablePolicy()
			p := c.GetSetup().Domain.Problems[0]
			if !strings.HasSuffix(p.Remedy, rrType+", name _dmarc, value "+value) {
				t.Fatalf("the page copies %q, want the %s value of the advice %q", value, rrType, p.Remedy)
			}
			for _, language := range c.Handler.Catalog().Tags() {
				if page := c.finishedPage(language); page.copyablePolicy() != value {
					t.Errorf("in %s, the page copies %q, want %q", language, page.copyablePolicy(), value)
				}
			}
			data := map[string]string{"TXT": strconv.Quote(value), "CNAME": value + "."}
			c.dns.add("boots.example", "_dmarc", rrType, data[rrType])
			if page := c.finishedPage("en"); !strings.Contains(page.mainText, "All set") || page.copyablePolicy() != value {
				t.Errorf("after pasting %q, the page says:\n%s", value, page.mainText)
			}
		})
	}
}

func TestBrokenDMARCRecordCannotBeCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFinishedCustomer(t)
		c.dns.add("boots.example", "_dmarc", "TXT", `"v=DMARC1; p=nonesuch"`)
		for _, language := range c.Handler.Catalog().Tags() {
			page := c.finishedPage(language)
			if got := page.copyablePolicy(); got != "" || !strings.Contains(page.mainText, "p=nonesuch") {
				t.Errorf("the page copies %q, want it only to quote the record:\n%s", got, page.mainText)
			}
		}
	})
}

// The log is the archive of audit events, so repeating a request must not add lines to it. The
// operator must still learn of a real failure.
func TestSetupPageCannotFloodLog(t *testing.T) {
	for name, c := range map[string]struct {
		isStranger, hangsUp bool
		keyErr, proposeErr  error
		wantFailures        int // lines that the page itself logs in a minute
	}{
		"too many changes":        {},
		"hanging up":              {hangsUp: true, proposeErr: cluster.ErrOutcomeUnknown},
		"forged link":             {isStranger: true},
		"forged link, hanging up": {isStranger: true, hangsUp: true},
		"forged link, no key":     {isStranger: true, keyErr: errors.New("no root secret"), wantFailures: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBrowser(newTestEnv(t))
				b.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
				link := b.Tokens["link"]
				if c.isStranger {
					link = strings.Repeat("a", len(link))
				}
				b.DerivedKeyErr, b.ProposeErr = c.keyErr, c.proposeErr
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if c.hangsUp {
					cancel()
				}
				for range 2 {
					time.Sleep(time.Minute)
					b.SetTime(b.Now.Add(time.Minute))
					b.LogBuffer.Reset()
					for range 5 {
						b.useSetupPage(ctx, link)
					}
					log := b.LogBuffer.String()
					if strings.Count(log, "\n") > 3 || strings.Count(log, "load setup page") != c.wantFailures {
						t.Fatalf("want at most 3 lines, %d of them from the page; got:\n%s", c.wantFailures, log)
					}
				}
			})
		})
	}
}

// useSetupPage sends each request of the setup page that calls the API.
func (b *browser) useSetupPage(ctx context.Context, link string) {
	for _, c := range []struct{ method, path, body string }{
		{"GET", "", ""},
		{"GET", "/steps.txt", ""},
		{"POST", "/check", ""},
		{"POST", "/mode", "mode=cname"},
		{"POST", "/mode", "mode=delegated"},
		{"POST", "/mode", "mode=%00"},
	} {
		r := httptest.NewRequestWithContext(ctx, c.method, "/s/"+link+c.path, strings.NewReader(c.body))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		b.handler.ServeHTTP(httptest.NewRecorder(), r)
	}
}
