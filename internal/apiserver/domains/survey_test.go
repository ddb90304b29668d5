package domains_test

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/importfile"
	dkimsurvey "authd/internal/survey"
	"authd/keys"
	"authd/keys/keystest"
	"authd/zone"
)

// surveyKinds are kinds of customers: what the DNS of customer n has at the selector mk1, and what a survey has to say.
var surveyKinds = []struct {
	kind    string
	records func(l *surveyLab, n int) []string
	record  dkimsurvey.RecordKind
	moves   bool // the import takes the customer
}{
	{"CNAME", func(l *surveyLab, n int) []string { return l.alias(n, l.key(n)) }, dkimsurvey.KindCNAME, true},
	{"two CNAMEs", func(l *surveyLab, n int) []string {
		l.records[fmt.Sprintf("mk2._domainkey.c%d.example.", n)] = []string{fmt.Sprintf("CNAME mk2.c%d.dkim.mailer.test.", n)}
		return l.alias(n, l.key(n))
	}, dkimsurvey.KindCNAME, true},
	{"cut off over UDP", func(l *surveyLab, n int) []string { return append(l.alias(n, l.key(n)), "CUT") }, dkimsurvey.KindCNAME, true},
	{"pasted", func(l *surveyLab, n int) []string { return []string{l.key(n)} }, dkimsurvey.KindPasted, true},
	{"pasted, 2,048 bits", func(l *surveyLab, n int) []string { return []string{publicText(l.pair(1024, n/16))} }, dkimsurvey.KindPasted, false},
	{"pasted, 768 bits", func(l *surveyLab, n int) []string { return []string{publicText(l.pair(384, n/16))} }, dkimsurvey.KindPasted, false},
	{"one name for all", func(l *surveyLab, n int) []string {
		l.records["all.dkim.mailer.test."] = []string{l.key(-1)}
		return []string{"CNAME all.dkim.mailer.test."}
	}, dkimsurvey.KindCNAME, true},
	{"one key for all", func(l *surveyLab, n int) []string { return l.alias(n, l.key(-1)) }, dkimsurvey.KindCNAME, true},
	{"one pasted key for all", func(l *surveyLab, n int) []string { return []string{l.key(-2)} }, dkimsurvey.KindPasted, true},
	{"CNAME to another provider", func(l *surveyLab, n int) []string {
		name := fmt.Sprintf("c%d.provider.example.", n)
		l.records[name] = []string{publicText(l.pair(512, n+2))}
		return []string{"CNAME " + name}
	}, dkimsurvey.KindCNAME, false},
	{"no record", func(*surveyLab, int) []string { return nil }, dkimsurvey.KindNone, false},
	{"revoked", func(*surveyLab, int) []string { return []string{`TXT "v=DKIM1; p="`} }, dkimsurvey.KindNone, false},
	{"another text", func(*surveyLab, int) []string { return []string{`TXT "v=spf1 -all"`} }, dkimsurvey.KindNone, false},
	{"two texts", func(l *surveyLab, n int) []string { return []string{l.key(n), `TXT "v=spf1 -all"`} }, dkimsurvey.KindNone, false},
	{"CNAME to nowhere", func(*surveyLab, int) []string { return []string{"CNAME gone.dkim.mailer.test."} }, dkimsurvey.KindNone, false},
	{"CNAME to itself", func(_ *surveyLab, n int) []string {
		return []string{fmt.Sprintf("CNAME mk1._domainkey.c%d.example.", n)}
	}, dkimsurvey.KindNone, false},
	{"broken servers", func(*surveyLab, int) []string { return []string{"SERVFAIL"} }, dkimsurvey.KindUnknown, false},
}

// TestTheImportTakesTheListOfASurvey reads made-up customers, and imports the list that the survey writes.
func TestTheImportTakesTheListOfASurvey(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	count := 2000
	if n, err := strconv.Atoi(os.Getenv("AUTHD_SURVEY")); err == nil {
		count = n
	}
	lab := &surveyLab{T: t, records: map[string][]string{}, files: fstest.MapFS{}, primes: map[int][]*big.Int{}}
	list := "Account,Sending Domain,Selector\n"
	for n := range count {
		kind, selector := surveyKinds[n%len(surveyKinds)], "mk1"
		lab.records[fmt.Sprintf("mk1._domainkey.c%d.example.", n)] = kind.records(lab, n)
		if kind.kind == "two CNAMEs" {
			selector = "mk1;mk2"
		}
		list += fmt.Sprintf("c%d,c%d.example,%s\n", n, n, selector)
	}
	customers, bad, err := importfile.ReadCustomers(strings.NewReader(list))
	if err != nil || len(bad) > 0 {
		t.Fatal(err, bad)
	}
	files, err := dkimsurvey.FindKeyFiles(lab.files, "/keys")
	if err != nil {
		t.Fatal(err)
	}
	var config dkimsurvey.Config
	config.Resolvers = []netip.AddrPort{lab.serve()}
	began := time.Now()
	found, err := dkimsurvey.Run(t.Context(), config, customers)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d customers in %.1f s", count, time.Since(began).Seconds())
	pattern, err := dkimsurvey.ParsePattern("{selector}.{tenant}.dkim.mailer.test")
	if err != nil {
		t.Fatal(err)
	}
	moved := string(found.ImportList(files, pattern))

	want, others, moves := map[dkimsurvey.RecordKind]int{}, 0, 0
	for n, c := range found.Customers {
		kind := surveyKinds[n%len(surveyKinds)]
		want[kind.record]++
		if kind.kind == "CNAME to another provider" {
			others++
		}
		if kind.moves {
			moves++
		}
		if c.Kind != kind.record || (c.ExclusionReason == "") != kind.moves || (c.SharedWith > 0) != strings.HasPrefix(kind.kind, "one ") ||
			c.UnusableKey != strings.Contains(kind.kind, "768") || c.Kind == dkimsurvey.KindPasted && c.WeakKey == strings.Contains(kind.kind, "2,048") {
			t.Errorf("%s: %+v", kind.kind, c)
		}
	}
	got := fmt.Sprint(found.TargetZones, found.NumPasted, found.NumWithoutKey, found.NumUnknown, strings.Count(moved, "\n")-1)
	if want := fmt.Sprint([]dkimsurvey.TargetZone{{Name: "mailer.test", NumCustomers: want[dkimsurvey.KindCNAME] - others}, {Name: "provider.example", NumCustomers: others}},
		want[dkimsurvey.KindPasted], want[dkimsurvey.KindNone], want[dkimsurvey.KindUnknown], moves); got != want {
		t.Errorf("the survey counts %s, and the truth is %s", got, want)
	}
	lab.moveIn(moved, moves)
}

// surveyLab is a resolver with made-up customers, and has the platform's private keys.
type surveyLab struct {
	*testing.T
	records map[string][]string // types and values by name
	files   fstest.MapFS
	primes  map[int][]*big.Int // by their bits
}

// moveIn imports the list. Afterwards, each customer's mail is signed with the key that their DNS has.
func (l *surveyLab) moveIn(list string, count int) {
	l.Helper()
	h := newHouse(l.T)
	client, err := api.NewClient(api.Config{Nodes: []string{"http://127.0.0.1"}, Token: h.Tokens["admin"], Transport: h.Handler.InProcessTransport("192.0.2.1:1")})
	if err != nil {
		l.Fatal(err)
	}
	read, err := importfile.Read(strings.NewReader(list), importfile.Options{ReadKeyFile: func(file string) (string, error) {
		f, ok := l.files[strings.TrimPrefix(file, "/keys/")]
		if !ok {
			return "", errors.New("no file " + file)
		}
		return string(f.Data), nil
	}})
	if err != nil || len(read.BadLines) > 0 {
		l.Fatal(err, read.BadLines)
	}
	h.SetVerification(true)
	checked, err := importfile.DryRun(l.Context(), client, read.Items, func(int) {})
	if err != nil || len(checked.BadLines) > 0 {
		l.Fatalf("bad lines %v, %v", checked.BadLines, err)
	}
	out, err := importfile.Import(l.Context(), client, checked.Accepted, func(int) {})
	if err != nil || len(out.BadLines) > 0 || len(out.AddedIndexes) != count {
		l.Fatalf("%d of %d added, bad lines %v, %v", len(out.AddedIndexes), count, out.BadLines, err)
	}
	h.DNS.TXT = func(name string) (texts []string) {
		for _, rr := range l.answer(name+".", true).Answer {
			if txt, ok := rr.(*dns.TXT); ok {
				texts = append(texts, strings.Join(txt.Txt, ""))
			}
		}
		return texts
	}
	for i, item := range read.Items {
		h.verifies(item.Domain)
		if i < len(surveyKinds) { // each kind that moves is among them
			h.sendsVerifiedMail(item.Domain)
		}
		n, err := zone.ParseHost(item.Domain)
		if err != nil {
			l.Fatal(err)
		}
		for _, d := range h.State().DomainsNamed(n) {
			key, signs := d.Ring().ActiveKey(keys.RSA2048)
			records := l.answer("mk1._domainkey."+item.Domain+".", true).Answer
			if txt, ok := records[len(records)-1].(*dns.TXT); !ok || !signs || d.State != state.DomainVerified || d.Selector(key) != "mk1" || key.Payload != strings.Join(txt.Txt, "") {
				l.Errorf("%s signs with %s, and receivers find %v", item.Domain, key.Payload, records)
			}
		}
	}
}

// sendsVerifiedMail signs a message with the key that a mail server gets, and verifies it with the customer's DNS.
func (h *house) sendsVerifiedMail(domain string) {
	h.Helper()
	given := h.GetSigningKeys("signer", "/v1/dkim/"+domain).Selectors[0]
	pair, err := keys.ParsePrivate(string(given.Key))
	if err != nil {
		h.Fatal(err)
	}
	var signed bytes.Buffer
	message := strings.NewReader("From: support@" + domain + "\r\nSubject: Hello\r\n\r\nHello\r\n")
	if err := dkim.Sign(&signed, message, &dkim.SignOptions{Domain: given.Domain, Selector: given.Selector, Signer: pair.Signer()}); err != nil {
		h.Fatal(err)
	}
	results, err := dkim.VerifyWithOptions(&signed, &dkim.VerifyOptions{LookupTXT: func(name string) ([]string, error) { return h.DNS.TXT(name), nil }})
	if err != nil {
		h.Fatal(err)
	}
	if results[0].Err != nil || results[0].Domain != domain {
		h.Errorf("mail from %s: %+v", domain, results[0])
	}
}

// alias gives the platform a name with a key, and the customer a CNAME that points to it.
func (l *surveyLab) alias(n int, key string) []string {
	name := fmt.Sprintf("mk1.c%d.dkim.mailer.test.", n)
	l.records[name] = []string{key}
	return []string{"CNAME " + name}
}

// key is the record of a private key that the platform has, of 1,024 bits. Each n has its own, from -2 on.
func (l *surveyLab) key(n int) string {
	p, q := l.pair(512, n+2)
	one, e := big.NewInt(1), big.NewInt(65537)
	order := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
	key := &rsa.PrivateKey{PublicKey: rsa.PublicKey{N: new(big.Int).Mul(p, q), E: 65537}, D: new(big.Int).ModInverse(e, order), Primes: []*big.Int{p, q}}
	key.Precompute()
	l.files[fmt.Sprintf("%d/mk1.private", n)] = &fstest.MapFile{Data: pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})}
	return publicText(p, q)
}

// pair gives two primes. No other n gets the same two.
func (l *surveyLab) pair(bits, n int) (p, q *big.Int) {
	second := 1
	for ; n >= second; second++ {
		n -= second
	}
	for len(l.primes[bits]) <= second {
		if bits == 1024 { // these take long
			l.primes[bits] = append(l.primes[bits], new(big.Int).SetBytes(keystest.Pair(len(l.primes[bits])).CompactPrivateKey()))
			continue
		}
		prime, err := rand.Prime(rand.Reader, bits)
		if err != nil {
			l.Fatal(err)
		}
		l.primes[bits] = append(l.primes[bits], prime)
	}
	return l.primes[bits][n], l.primes[bits][second]
}

// publicText is the record of the public key with two primes.
func publicText(p, q *big.Int) string {
	der, err := x509.MarshalPKIXPublicKey(&rsa.PublicKey{N: new(big.Int).Mul(p, q), E: 65537})
	if err != nil {
		panic(err)
	}
	return txtOf("v=DKIM1; k=rsa; p=" + base64.StdEncoding.EncodeToString(der))
}

// txtOf is a TXT record of two strings.
func txtOf(text string) string { return fmt.Sprintf("TXT %q %q", text[:100], text[100:]) }

// serve starts the resolver.
func (l *surveyLab) serve() netip.AddrPort {
	l.Helper()
	for range 20 {
		stream, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			l.Fatal(err)
		}
		packets, err := net.ListenPacket("udp", stream.Addr().String())
		if err != nil { // somebody else has this port
			stream.Close()
			continue
		}
		for _, s := range []*dns.Server{{Listener: stream}, {PacketConn: packets}} {
			s.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
				m := l.answer(strings.ToLower(q.Question[0].Name), s.Listener != nil)
				m.SetRcode(q, m.Rcode)
				_ = w.WriteMsg(m)
			})
			go func() { _ = s.ActivateAndServe() }()
			l.Cleanup(func() { _ = s.Shutdown() })
		}
		return netip.MustParseAddrPort(stream.Addr().String())
	}
	l.Fatal("no port is free in both protocols")
	return netip.AddrPort{}
}

// answer is what the resolver says of the texts at a name.
func (l *surveyLab) answer(name string, stream bool) *dns.Msg {
	m := &dns.Msg{MsgHdr: dns.MsgHdr{RecursionAvailable: true}}
	for range 3 {
		at := name
		for _, record := range l.records[at] {
			switch target, alias := strings.CutPrefix(record, "CNAME "); {
			case record == "SERVFAIL":
				m.Rcode = dns.RcodeServerFailure
				return m
			case record == "CUT" && !stream:
				m.Truncated, m.Answer = true, nil
				return m
			case record == "CUT":
				continue
			case alias:
				name = target
			}
			rr, err := dns.NewRR(at + " 60 " + record)
			if err != nil {
				panic(err)
			}
			m.Answer = append(m.Answer, rr)
		}
		if name == at {
			break
		}
	}
	if len(l.records[name]) == 0 && name != "." {
		m.Rcode = dns.RcodeNameError
	}
	return m
}
