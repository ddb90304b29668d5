package domains_test

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/cli/importfile"
	"authd/internal/testenv"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// This test imports customers with all combinations of records at up to three selectors. It then
// changes only the operator's zone, and tries to replace their keys.
func TestRotationAfterImport(t *testing.T) {
	// A letter describes one selector: a CNAME to the customer's own name in the operator's zone,
	// with a key (o) or an empty key (e); a key that the operator cannot change (t); nothing (n).
	// The first selector has the imported key.
	shapes := []string{"o", "t"}
	maxSelectors := 3
	if !testenv.Integration {
		maxSelectors = 2
	}
	for i := 0; len(shapes[i]) < maxSelectors; i++ {
		for _, kind := range "oetn" {
			shapes = append(shapes, shapes[i]+string(kind))
		}
	}
	keyFile, keyRecord := newLegacyKey(t)
	for _, shape := range shapes[2:] { // an import needs two selectors
		t.Run(shape, func(t *testing.T) {
			records := map[string][]string{}
			var targets []string
			numOwnNames := 0
			for i, kind := range shape {
				selector := fmt.Sprint("mk", i+1)
				switch name := selector + "._domainkey.acme.example"; {
				case i == 0:
					records[name] = []string{keyRecord}
				case kind == 'e':
					records[name] = []string{"v=DKIM1; p="}
				case kind != 'n':
					records[name] = []string{keystest.Pair(40 + i).Payload()}
				}
				target := selector
				if kind == 'o' || kind == 'e' {
					target += "=" + selector + ".acme.old.test"
					numOwnNames++
				}
				targets = append(targets, target)
			}
			h := newFixture(t)
			h.DNS.TXT = func(name string) []string { return records[name] }
			list := "tenant,domain,mode,cname_targets,key_file,selector\n" +
				"acme,acme.example,cname," + strings.Join(targets, ";") + ",acme.private,mk1\n"
			item := h.importList(list, map[string]string{"acme.private": keyFile})[0]
			h.mustVerify(item.Domain)
			h.checkMailVerifies(item.Domain)
			want := numOwnNames >= 2 && !strings.Contains(shape, "t")
			if got := h.canReplaceKeys(item); got != want {
				t.Errorf("canReplaceKeys() = %t, want %t", got, want)
			}
		})
	}
}

// This test imports the guide's list with a key for each customer, and with one key for all.
func TestMigrationGuideListKeepsMailSigned(t *testing.T) {
	page, err := os.ReadFile("../../../docs/how-to/migrate.md")
	if err != nil {
		t.Fatal(err)
	}
	block := regexp.MustCompile(`    tenant,.*\n(    .*\n)+`).Find(page)
	list := strings.ReplaceAll(string(block), "    ", "")
	customers := []string{"stark", "oscorp"}
	for _, isShared := range []bool{false, true} {
		files := map[string]string{}
		records := map[string][]string{}
		var file, record string
		for _, name := range customers {
			if file == "" || !isShared {
				file, record = newLegacyKey(t)
			}
			files[name+".private"] = file
			records["mk1._domainkey."+name+".example"] = []string{record}
		}
		h := newFixture(t)
		h.DNS.TXT = func(name string) []string { return records[name] }
		h.importList(list, files)
		for _, name := range customers {
			h.mustVerify(name + ".example")
			h.checkMailVerifies(name + ".example")
		}
	}
}

// newLegacyKey returns the PEM file and the DKIM record of a 1,024-bit RSA key.
func newLegacyKey(t *testing.T) (file, record string) {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		t.Fatal(err)
	}
	private := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	return string(private), "v=DKIM1; k=rsa; p=" + base64.StdEncoding.EncodeToString(public)
}

// importList imports list after a dry run, and checks that each line adds a domain. keyFiles holds
// the text of the key files by their base names.
func (h *fixture) importList(list string, keyFiles map[string]string) []api.ImportItem {
	h.Helper()
	client, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"http://127.0.0.1"},
		Token:         h.Tokens["admin"],
		Transport:     h.Handler.InProcessTransport("192.0.2.1:1"),
	})
	if err != nil {
		h.Fatal(err)
	}
	readKeyFile := func(file string) (string, error) { return keyFiles[path.Base(file)], nil }
	parsed, err := importfile.Read(strings.NewReader(list), readKeyFile)
	if err != nil || len(parsed.BadLines) > 0 {
		h.Fatalf("Read() returned bad lines %v and error %v, want neither", parsed.BadLines, err)
	}
	h.SetDNSVerification(true)
	checked, err := importfile.DryRun(h.Context(), client, parsed.Items, func(int) {})
	if err != nil || len(checked.BadLines) > 0 {
		h.Fatalf("DryRun() returned bad lines %v and error %v, want neither", checked.BadLines, err)
	}
	out, err := importfile.Import(h.Context(), client, checked.Accepted, func(int) {})
	if err != nil || len(out.BadLines) > 0 || out.Added != len(parsed.Items) {
		h.Fatalf("Import() added %d domains with bad lines %v and error %v, want %d added",
			out.Added, out.BadLines, err, len(parsed.Items))
	}
	return parsed.Items
}

// checkMailVerifies signs a message with the key that a mail server gets, and verifies it against
// the customer's DNS.
func (h *fixture) checkMailVerifies(domain string) {
	h.Helper()
	delivered := h.GetSigningKeys("signer", "/v1/dkim/"+domain).Selectors[0]
	pair, err := keys.ParsePrivate(string(delivered.PrivateKey))
	if err != nil {
		h.Fatal(err)
	}
	var signed bytes.Buffer
	message := strings.NewReader("From: support@" + domain + "\r\nSubject: Hello\r\n\r\nHello\r\n")
	if err := dkim.Sign(&signed, message,
		&dkim.SignOptions{Domain: delivered.Domain, Selector: delivered.Selector, Signer: pair.Signer()}); err != nil {
		h.Fatal(err)
	}
	results, err := dkim.VerifyWithOptions(&signed,
		&dkim.VerifyOptions{LookupTXT: func(name string) ([]string, error) { return h.DNS.TXT(name), nil }})
	if err != nil {
		h.Fatal(err)
	}
	if results[0].Err != nil || results[0].Domain != domain {
		h.Errorf("verification of mail from %s = %+v, want a valid signature of that domain", domain, results[0])
	}
}

// canReplaceKeys points the operator's names to authd, as docs/how-to/migrate.md describes. It
// reports whether three rotations in a row succeed and remove the old keys from all of the domain's
// selectors.
func (h *fixture) canReplaceKeys(item api.ImportItem) bool {
	h.DNS.CNAMEs = map[string]string{}
	d := h.DomainByName(item.Domain)
	for i, selector := range item.DKIMSelectors {
		if item.CNAMETargets != nil && i < len(item.CNAMETargets.DKIM) &&
			strings.HasSuffix(item.CNAMETargets.DKIM[i], ".old.test") {
			h.DNS.CNAMEs[selector+"._domainkey."+item.Domain] = d.Targets.Keys[i].Name.Host()
		}
	}
	oldTXT := h.DNS.TXT
	receiverTXT := func(name string) []string {
		if target := h.DNS.CNAMEs[name]; target != "" {
			return h.servedTXT(target)
		}
		return oldTXT(name)
	}
	for range 3 {
		h.DNS.TXT = func(name string) []string {
			if h.DNS.CNAMEs[name] != "" {
				return nil // DNS checks stop at authd's own zones
			}
			return oldTXT(name)
		}
		h.mustVerify(item.Domain)
		h.runFor(23 * 24 * time.Hour)
		h.runFor(2 * time.Hour)
		old := h.DomainByName(item.Domain).SigningKeys()[0]
		if !h.rotate(item.Domain).Rotated {
			return false
		}
		h.DNS.TXT = receiverTXT
		h.checkMailVerifies(item.Domain)
		h.runFor(23 * 24 * time.Hour)
		h.runFor(2 * time.Hour)
		if slices.Contains(receiverTXT(old.Selector+"._domainkey."+item.Domain), old.Key.Payload) {
			return false
		}
	}
	return !slices.ContainsFunc(item.DKIMSelectors, func(selector string) bool {
		name := selector + "._domainkey." + item.Domain
		return h.DNS.CNAMEs[name] == "" && len(oldTXT(name)) > 0
	})
}

// servedTXT returns the TXT records that authd serves at name.
func (h *fixture) servedTXT(name string) (texts []string) {
	index := h.State().BuildDNSIndex()
	query, err := new(dns.Msg).SetQuestion(name+".", dns.TypeTXT).Pack()
	if err != nil {
		h.Fatal(err)
	}
	var reply dns.Msg
	if err := reply.Unpack(zone.NewResponder(index, "").Reply(nil, query, true)); err != nil {
		h.Fatal(err)
	}
	for _, rr := range reply.Answer {
		texts = append(texts, strings.Join(rr.(*dns.TXT).Txt, ""))
	}
	return texts
}
