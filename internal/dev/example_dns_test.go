package dev

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
)

func TestExampleDNSRejectsInvalidRecords(t *testing.T) {
	file := filepath.Join(t.TempDir(), "records")
	e := openTestDNSProvider(t, file)
	p := dnsControlPanel{fakeDNSProvider: e}
	if err := e.addRecord(demoRecord{"Send.", "NS", "ns1.p-dns.test", demoZone}); err != nil {
		t.Fatal(err)
	}
	before := e.listRecords()
	for name, tt := range map[string]struct {
		record demoRecord
		want   string
	}{
		"duplicate":     {demoRecord{"send", "NS", "ns1.p-dns.test", demoZone}, "already exists"},
		"at a zone cut": {demoRecord{"send", "TXT", "x", demoZone}, "hidden by the delegation"},
		"CNAME with other data": {demoRecord{"www", "CNAME", "x.example", demoZone},
			"a CNAME cannot coexist with other records"},
		"unknown type":    {demoRecord{"a", "FOO", "x", demoZone}, `"FOO"`},
		"invalid address": {demoRecord{"a", "A", "<script>", demoZone}, "not an IP address"},
		"empty value":     {demoRecord{"a", "A", "", demoZone}, "reading A value"},
		"space in name":   {demoRecord{"a b", "A", "192.0.2.1", demoZone}, `"a b`},
		"name too long":   {demoRecord{strings.Repeat("a.", 200), "A", "192.0.2.1", demoZone}, "a.a.a."},
	} {
		t.Run(name, func(t *testing.T) {
			r := httptest.NewRequest("POST", "/add", strings.NewReader(url.Values{
				"name":  {tt.record.Name},
				"type":  {tt.record.Type},
				"value": {tt.record.Value},
			}.Encode()))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			r.Header.Set("Accept", "text/html")
			w := httptest.NewRecorder()
			p.writeResult(w, r, "", e.addRecord(recordFromForm(r)))
			text := w.Body.String()
			if w.Code != http.StatusUnprocessableEntity ||
				!strings.Contains(strings.ReplaceAll(text, "&#34;", `"`), tt.want) {
				t.Errorf("POST /add = %d, want 422 with %q:\n%s", w.Code, tt.want, text)
			}
			if strings.Contains(text, "<script>") {
				t.Errorf("the page has an unescaped script:\n%s", text)
			}
			if !slices.Equal(e.listRecords(), before) {
				t.Errorf("records after a rejected add = %v, want %v", e.listRecords(), before)
			}
		})
	}
	if reopened := openTestDNSProvider(t, file); !slices.Equal(reopened.listRecords(), before) {
		t.Errorf("records after a restart = %v, want %v", reopened.listRecords(), before)
	}
}

// The zone must outlive the customer's mail records, so that authd sees them as missing instead of
// getting REFUSED.
func TestExampleDNSKeepsZoneAfterRecordDeleted(t *testing.T) {
	e := openTestDNSProvider(t, filepath.Join(t.TempDir(), "records"))
	record := demoRecord{"send", "NS", "ns1.p-dns.test", "own.example"}
	if err := e.addRecord(record); err != nil {
		t.Fatal(err)
	}
	if err := e.deleteRecord(record); err != nil {
		t.Fatal(err)
	}
	if got := recordsInZone("own.example", e.listRecords()); !slices.Equal(got, initialDemoRecords("own.example")) {
		t.Errorf("records after delete = %v, want %v", got, initialDemoRecords("own.example"))
	}
}

func TestExampleDNSErrorNamesCorruptFile(t *testing.T) {
	for _, text := range []string{"{", `[{"name":"a","type":"A","value":"x"}]`} {
		file := filepath.Join(t.TempDir(), "records")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := openFakeDNSProvider(file, "127.0.0.1:0", "127.0.0.1:8310")
		if err == nil || !strings.Contains(err.Error(), file) {
			t.Errorf("openFakeDNSProvider with contents %q = %v, want an error that names the file", text, err)
		}
	}
}

// If several tenants have added one name, the user most likely wants the newest domain. With the
// records of all of them, none would verify.
func TestAddRequiredRecordsUsesNewestClaim(t *testing.T) {
	const domain = `{"name":"send.own.example","state":"pending","created_at":"2026-12-0%dT00:00:00Z","records":[{"name":"send.own.example","type":"NS","value":"%s.p-dns.test."}]}`
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"items":[`+domain+","+domain+","+domain+`]}`, 1, "oldest", 3, "newest", 2, "other")
	}))
	defer s.Close()
	c, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{s.URL}, Token: "authd_x"})
	if err != nil {
		t.Fatal(err)
	}
	e := openTestDNSProvider(t, filepath.Join(t.TempDir(), "records"))
	if n, err := e.addRequiredRecords(t.Context(), c, "own.example"); n != 1 || err != nil {
		t.Errorf("addRequiredRecords() = %d, %v, want 1, nil", n, err)
	}
	got := recordValuesAt(e, "send")
	if !slices.Equal(got, []string{"newest.p-dns.test"}) && !slices.Equal(got, []string{"newest.p-dns.test."}) {
		t.Errorf("values at send = %q, want only newest.p-dns.test", got)
	}
}

// recordValuesAt returns the values of all records with the given relative name.
func recordValuesAt(e *fakeDNSProvider, name string) (values []string) {
	for _, r := range e.listRecords() {
		if r.Name == name {
			values = append(values, r.Value)
		}
	}
	return values
}

func openTestDNSProvider(t *testing.T, file string) *fakeDNSProvider {
	t.Helper()
	e, err := openFakeDNSProvider(file, "127.0.0.1:0", "127.0.0.1:8310")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.close() })
	return e
}

func TestExampleDNSDoesNotServeUnsavedRecord(t *testing.T) {
	e := openTestDNSProvider(t, filepath.Join(t.TempDir(), "no-such-directory", "records"))
	if err := e.addRecord(demoRecord{"unsaved", "A", "192.0.2.1", demoZone}); err == nil {
		t.Fatal("addRecord() = nil, want an error because the file cannot be written")
	}
	query := new(dns.Msg).SetQuestion("unsaved."+demoZone+".", dns.TypeA)
	client := dns.Client{Timeout: time.Minute}
	reply, _, err := client.Exchange(query, e.udp.LocalAddr().String())
	if err != nil || reply.Rcode != dns.RcodeNameError {
		t.Errorf("query for the unsaved record = %v, %v; want NXDOMAIN", reply, err)
	}
}

// A domain that the user has just added must lack its records, and not its name server.
func TestExampleDNSHostsUneditedZones(t *testing.T) {
	e := openTestDNSProvider(t, filepath.Join(t.TempDir(), "records"))
	for name, want := range map[string]int{
		"www.Wonka.example.":           dns.RcodeSuccess,
		"k1._domainkey.wonka.example.": dns.RcodeNameError,
		"www." + silentZone + ".":      dns.RcodeRefused,
		"www.wonka.test.":              dns.RcodeRefused,
		".":                            dns.RcodeRefused,
	} {
		for _, addr := range []net.Addr{e.udp.LocalAddr(), e.tcp.Addr()} {
			client := dns.Client{Net: addr.Network(), Timeout: time.Minute}
			reply, _, err := client.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), addr.String())
			if err != nil || reply.Rcode != want {
				t.Errorf("%s query for %s = %v, %v; want %s", client.Net, name, reply, err, dns.RcodeToString[want])
			}
		}
	}
}

func TestAddedRecordsReplaceConflictingOnes(t *testing.T) {
	for recordType, want := range map[string][]string{"NS": {"www", "send"}, "CNAME": {"www", "x.send", "send"}} {
		records := []demoRecord{{Name: "www", Type: "A"}, {Name: "send", Type: "A"}, {Name: "x.send", Type: "TXT"}}
		var got []string
		for _, r := range mergeDemoRecords(demoZone, records, []api.Record{{Name: demoDomain, Type: recordType}}) {
			got = append(got, r.Name)
		}
		if !slices.Equal(got, want) {
			t.Errorf("names after adding a %s record at send = %q, want %q", recordType, got, want)
		}
	}
}
