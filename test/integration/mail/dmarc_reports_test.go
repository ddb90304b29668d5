package mail

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// mailReceiverDomain is the domain of a mail receiver that sends DMARC aggregate reports.
const mailReceiverDomain = "receiver.test"

// reportingEximConfig is the format string for the receiver's Exim configuration. Exim signs each
// message and delivers it over TLS to the mail server that it finds in DNS.
const reportingEximConfig = `primary_hostname = mx.receiver.test
local_interfaces = %s
tls_advertise_hosts =
begin routers
all:
  driver = dnslookup
  self = send
  transport = internet
begin transports
internet:
  driver = smtp
  allow_localhost
  hosts_require_tls = *
  dkim_domain = receiver.test
  dkim_selector = mail
  dkim_private_key = /etc/exim4/dkim.key
begin retry
* * F,2h,1s
`

// TestDMARCReportsArriveByMail configures the nodes as docs/how-to/operations.md describes. Debian's
// Exim finds them in DNS and mails them reports, as large receivers do. The test then checks the
// totals that an operator sees.
func TestDMARCReportsArriveByMail(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	env := testbed.StartInternet(testbed.StartCluster(l, testbed.Build(l, "")), "receiver")
	savedReportsDir := filepath.Join(l.Dir, "reports")
	for i := 1; i <= 2; i++ {
		// These two nodes are behind the public name server addresses.
		path := filepath.Join(env.DataDir, fmt.Sprintf("node-%d.toml", i))
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		text = append(text,
			fmt.Sprintf("\n[dmarc_reports]\nlisten = [\"192.0.2.3%d:25\"]\nsave_dir = %q\n", i, savedReportsDir)...)
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	env.RestartWithResolver()
	env.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	env.CLI("settings", "set", "--dmarc-report-host", "reports.p-dns.test")
	d := env.AddDomain(testbed.CNAMEDomain, "cname")
	h := testbed.StartMailHost(env.Cluster, "idle", "127.0.0.53")
	env.ServeCustomerZones(map[string]string{
		"customer2.test.": testbed.CustomerRecords(d) + "_dmarc CNAME " +
			strings.ToLower(d.ID) + ".dmarc.p-dns.test.\n",
		mailReceiverDomain + ".": installReceiverDKIMKey(h),
	})
	testbed.StartResolver(env.Lab)
	env.VerifyDomain(d.ID, api.DomainVerified)
	checkDMARCReportAuthorization(env, testbed.CNAMEDomain)
	selector := strings.TrimSuffix(env.WaitForActiveKey(testbed.CNAMEDomain), "._domainkey."+testbed.CNAMEDomain+".")

	h.WriteHostFile("/etc/exim4/exim4.conf", fmt.Sprintf(reportingEximConfig, h.Address))
	h.Shell(`install -d -o Debian-exim -g Debian-exim /var/spool/exim4 /var/log/exim4; chown Debian-exim /etc/exim4/dkim.key`)
	h.Start("exim", h.Command("exim4", "-bdf", "-q1s"))
	sendDMARCReport(h, "gz", selector, 12000)
	sendDMARCReport(h, "zip", selector, 345)
	waitForDMARCTotals(env, "12,345 messages passed and none failed")

	files, err := filepath.Glob(filepath.Join(savedReportsDir, "*.eml"))
	if err != nil || len(files) != 2 {
		t.Fatalf("saved reports = %q, %v; want 2 files", files, err)
	}
	// Another mail server forwards the same report over HTTP. The node verifies it, but does not
	// count it again.
	token := filepath.Join(l.Dir, "signer.token")
	env.CLI("token", "add", "--role", "signer", "--save", token, "--wait")
	upload := h.Command("bash", "-ec", `echo "Authorization: Bearer $(cat $TOKEN)" |
  curl -sS --fail --cacert $CA -H @- -H "Content-Type: message/rfc822" --data-binary @$REPORT $NODE/v1/dmarc-reports`)
	upload.Env = append(os.Environ(), "TOKEN="+token, "CA="+env.CAFile(), "REPORT="+files[0], "NODE="+env.APIURL(2))
	if out, err := upload.CombinedOutput(); err != nil || !strings.Contains(string(out), `"counted":false`) ||
		!strings.Contains(string(out), mailReceiverDomain) {
		t.Errorf("posting a duplicate report: %v; want it to name the receiver and not be counted:\n%s", err, out)
	}
}

// installReceiverDKIMKey generates the receiver's DKIM key, installs it for Exim, and returns its
// DNS record.
func installReceiverDKIMKey(h *testbed.MailHost) (record string) {
	h.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		h.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		h.Fatal(err)
	}
	h.WriteHostFile("/etc/exim4/dkim.key",
		string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})))
	text := base64.StdEncoding.EncodeToString(public)
	return fmt.Sprintf("mail._domainkey TXT \"v=DKIM1; k=rsa; p=%s\" %q\n", text[:200], text[200:])
}

// checkDMARCReportAuthorization checks that the domain's DMARC record names the platform's report
// host, and that the host publishes the record that authorizes reports about external domains (RFC
// 7489, section 7.1).
func checkDMARCReportAuthorization(env *testbed.Internet, domain string) {
	env.Helper()
	env.Eventually(testbed.Timeout, "the report authorization record", func() error {
		texts, err := testbed.LookupTXT(domain + "._report._dmarc.reports.p-dns.test")
		if err == nil && (len(texts) != 1 || texts[0] != "v=DMARC1;") {
			err = fmt.Errorf("TXT records = %q, want only %q", texts, "v=DMARC1;")
		}
		return err
	})
	r, err := testbed.Query("udp", testbed.ResolverAddress, "_dmarc."+domain, dns.TypeTXT)
	if err != nil || !strings.Contains(fmt.Sprint(r.Answer), "rua=mailto:dmarc@reports.p-dns.test") {
		env.Errorf("query for the customer's DMARC record = %v, %v; want a record with the platform's rua address", r, err)
	}
}

// sendDMARCReport mails an aggregate report in which the given number of messages passed. The
// compression is "gz" or "zip".
func sendDMARCReport(h *testbed.MailHost, compression, selector string, messages int) {
	h.Helper()
	end := time.Now().Unix()
	name := fmt.Sprintf("%s!%s!%d!%d.xml", mailReceiverDomain, testbed.CNAMEDomain, end-86400, end)
	text := fmt.Sprintf(`<?xml version="1.0" encoding="UTF-8"?>
<feedback><report_metadata><org_name>Receiver</org_name><email>dmarc@receiver.test</email><report_id>%[1]s</report_id>
<date_range><begin>%[2]d</begin><end>%[3]d</end></date_range></report_metadata>
<policy_published><domain>%[4]s</domain><p>none</p></policy_published>
<record><row><source_ip>198.51.100.0</source_ip><count>%[5]d</count>
<policy_evaluated><disposition>none</disposition><dkim>pass</dkim><spf>pass</spf></policy_evaluated></row>
<identifiers><header_from>%[4]s</header_from></identifiers>
<auth_results><dkim><domain>%[4]s</domain><selector>%[6]s</selector><result>pass</result></dkim></auth_results></record></feedback>
`, compression, end-86400, end, testbed.CNAMEDomain, messages, selector)
	var file bytes.Buffer
	contentType := "application/gzip"
	var err error
	if compression == "gz" {
		zw := gzip.NewWriter(&file)
		_, err = zw.Write([]byte(text))
		err = errors.Join(err, zw.Close())
		name += ".gz"
	} else {
		contentType = "application/zip"
		zw := zip.NewWriter(&file)
		entry, createErr := zw.Create(name)
		if createErr != nil {
			h.Fatal(createErr)
		}
		_, err = entry.Write([]byte(text))
		err = errors.Join(err, zw.Close())
		name = strings.TrimSuffix(name, ".xml") + ".zip"
	}
	if err != nil {
		h.Fatal(err)
	}
	send := h.Command("exim4", "-f", "dmarc@"+mailReceiverDomain, "dmarc@reports.p-dns.test")
	send.Stdin = strings.NewReader(fmt.Sprintf("From: DMARC reports <dmarc@%[1]s>\nTo: dmarc@reports.p-dns.test\nSubject: Report Domain: %[2]s Submitter: %[1]s Report-ID: <%[3]s>\n"+
		"MIME-Version: 1.0\nContent-Type: multipart/mixed; boundary=part\n\n--part\nContent-Type: text/plain\n\nThis is a DMARC report.\n"+
		"--part\nContent-Type: %[4]s\nContent-Transfer-Encoding: base64\nContent-Disposition: attachment; filename=%[5]q\n\n%[6]s\n--part--\n",
		mailReceiverDomain, testbed.CNAMEDomain, compression, contentType, name,
		wrapBase64(base64.StdEncoding.EncodeToString(file.Bytes()))))
	if out, err := send.CombinedOutput(); err != nil {
		h.Fatalf("exim4: %v\n%s", err, out)
	}
}

// wrapBase64 breaks text into lines of 76 characters (RFC 2045, section 6.8).
func wrapBase64(text string) string {
	var wrapped strings.Builder
	for len(text) > 76 {
		wrapped.WriteString(text[:76] + "\n")
		text = text[76:]
	}
	return wrapped.String() + text
}

// waitForDMARCTotals waits until "authd domain show" prints want. It then checks
// that the metrics count two reports.
func waitForDMARCTotals(env *testbed.Internet, want string) {
	env.Helper()
	env.Eventually(testbed.Timeout, "the reports in authd domain show", func() error {
		out, err := env.TryCLI(3, "domain", "show", testbed.CNAMEDomain) // node 3 did not receive a report itself
		if err != nil || !strings.Contains(out, want) {
			return fmt.Errorf("error = %v, want output containing %q:\n%s", err, want, out)
		}
		return nil
	})
	// The node that received a report may apply it later than node 3.
	env.Eventually(testbed.Timeout, "the reports in the metrics", func() error {
		results := ""
		for i := 1; i <= 2; i++ {
			r := env.Request(i, "GET", "/metrics", nil, nil)
			for line := range strings.Lines(string(r.Body)) {
				if strings.HasPrefix(line, "authd_dmarc_reports_total{") && !strings.HasSuffix(line, " 0\n") {
					results += line
				}
			}
		}
		countedOnce := "authd_dmarc_reports_total{result=\"counted\"} 1\n"
		if results != countedOnce+countedOnce && results != strings.Replace(countedOnce, " 1", " 2", 1) {
			return fmt.Errorf("report metrics do not show exactly two counted reports:\n%s", results)
		}
		return nil
	})
}
