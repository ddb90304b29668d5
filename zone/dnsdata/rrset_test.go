package dnsdata

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

func TestParseRRsetSortsAndDeduplicates(t *testing.T) {
	s, err := ParseRRset(mustParseName(t, "a.test"), TypeMX, 300,
		[]string{"20 MX2.test.", "10 mx1.test", "20 mx2.TEST"})
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(s.Values(), "|"); got != "10 mx1.test.|20 mx2.test." {
		t.Errorf("Values() = %q, want 10 mx1.test.|20 mx2.test.", got)
	}
}

func TestLongTXTIsSplitIntoStrings(t *testing.T) {
	text := strings.Repeat("v=DKIM1; p=x", 50) // 600 bytes, with semicolons
	s, err := ParseRRset(mustParseName(t, "a.test"), TypeTXT, 300, []string{text})
	if err != nil {
		t.Fatal(err)
	}
	data := s.Data[0]
	if got, want := [3]byte{data[0], data[256], data[512]}, [3]byte{255, 255, 90}; got != want {
		t.Errorf("string lengths = %d, want %d", got, want)
	}
	if got := JoinTXTStrings(string(data)); got != text {
		t.Errorf("joined strings = %q, want %q", got, text)
	}
	quoted, err := ParseRRset(mustParseName(t, "a.test"), TypeTXT, 300, []string{`"one" "two; \"three\""`})
	if err != nil || string(quoted.Data[0]) != "\x03one\x0ctwo; \"three\"" {
		t.Errorf("ParseRRset(two quoted strings) = %q, %v; want two unescaped strings", quoted.Data, err)
	}
	if e := TextRRset(mustParseName(t, "a.test"), 300, ""); len(e.Data[0]) != 1 || e.Values()[0] != `""` {
		t.Errorf("TextRRset of an empty text = %q, want one empty string", e.Data)
	}
}

// Servers that do not know a type export it in the generic form (RFC 3597, section 5).
func TestParseRRsetAcceptsGenericForm(t *testing.T) {
	a, err := ParseRRset(mustParseName(t, "a.test"), TypeA, 300, []string{`\# 4 c0000201`})
	if err != nil || a.Values()[0] != "192.0.2.1" {
		t.Errorf("ParseRRset(generic A) = %v, %v; want 192.0.2.1", a.Values(), err)
	}
}

func TestParseAndFormatType(t *testing.T) {
	for text, want := range map[string]Type{
		"a":         TypeA,
		"TXT":       TypeTXT,
		"type16":    TypeTXT,
		"TYPE65535": 65535,
		"CAA":       257,
		"https":     65,
	} {
		if got, err := ParseType(text); err != nil || got != want {
			t.Errorf("ParseType(%q) = %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "TYPE", "TYPE0", "TYPE65536",
		"TYPE-1", "TYPE+1", "NONSENSE", "None", "Reserved"} {
		if got, err := ParseType(text); err == nil {
			t.Errorf("ParseType(%q) = %d, want an error", text, got)
		}
	}
	if Type(65400).String() != "TYPE65400" || TypeTLSA.String() != "TLSA" {
		t.Errorf("String() = %s and %s, want TYPE65400 and TLSA", Type(65400), TypeTLSA)
	}
}

func TestParseRRsetRejectsInvalidInput(t *testing.T) {
	for _, c := range []struct {
		t       Type
		ttl     uint32
		values  []string
		wantErr string
	}{
		{TypeSOA, 300, []string{"a. b. 1 2 3 4 5"}, "managed"},
		{Type(dns.TypeAXFR), 300, []string{"x"}, "authd supports only"},
		{TypeA, 59, []string{"192.0.2.1"}, "TTL 59"},
		{TypeA, 86401, []string{"192.0.2.1"}, "TTL 86401"},
		{TypeA, 300, nil, "no values"},
		{TypeA, 300, []string{"192.0.2"}, `"192.0.2"`},
		{TypeA, 300, []string{"2001:db8::1"}, `"2001:db8::1"`},
		{TypeA, 300, []string{`\# 3 c00002`}, "3 bytes, want 4"},
		{TypeAAAA, 300, []string{"::ffff:192.0.2.1 x"}, "AAAA"},
		{TypeCNAME, 300, []string{"a.test.", "b.test."}, "only one CNAME"},
		{TypeMX, 300, []string{"mx.test."}, "MX"},
		{TypeMX, 300, []string{"10 mx.test. ; a comment"}, "comment"},
		{TypeMX, 300, []string{"10 mx.test.\n60 IN A 192.0.2.1"}, "line break"},
		{TypeMX, 300, []string{"10 @"}, "@"},
		{TypeMX, 300, []string{""}, "empty"},
		{TypeTXT, 300, []string{""}, "empty"},
		{TypeTXT, 300, []string{`"open`}, "quote"},
		{TypeTXT, 300, []string{strings.Repeat("x", 70000)}, "exceeds the limit"},
		{TypeCNAME, 300, []string{strings.Repeat("x", 64) + ".test."}, "CNAME"},
		{Type(65400), 300, []string{`\# 1 00`}, "TYPE65400"},
	} {
		s, err := ParseRRset("\x01a\x04test\x00", c.t, c.ttl, c.values)
		if err == nil || !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("ParseRRset(%s, %d, %.60q) = %v, %v; want an error containing %q",
				c.t, c.ttl, c.values, s.Data, err, c.wantErr)
		}
	}
}

func FuzzRRset(f *testing.F) {
	for _, c := range []struct {
		t     uint16
		value string
	}{
		{1, "192.0.2.1"},
		{28, "2001:db8::1"},
		{15, "10 mx.test."},
		{16, "plain; text"},
		{16, `"a" "b\"\007"`},
		{16, `"v=1; x" "(two)"  "@"`},
		{16, `"" "b"`},
		{257, `0 issue "ca.test"`},
		{33, "0 5 443 a.test."},
		{65, `1 . alpn=h2 ipv4hint=192.0.2.1`},
		{5, `a\.b.test.`},
		{52, "3 1 1 abcd"},
	} {
		f.Add(c.t, c.value)
	}
	f.Fuzz(func(t *testing.T, typ uint16, value string) {
		s, err := ParseRRset("\x01a\x00", Type(typ), 300, []string{value})
		if err != nil {
			return
		}
		reparsed, err := ParseRRset(s.Owner, s.Type, s.TTL, s.Values())
		if err != nil || len(reparsed.Data) != 1 || !bytes.Equal(reparsed.Data[0], s.Data[0]) {
			t.Fatalf("ParseRRset(%s %q) = %x, formatted as %q, which parses as %x, %v; want the same data",
				s.Type, value, s.Data, s.Values(), reparsed.Data, err)
		}
	})
}

func TestAmbiguousValuesAreRejected(t *testing.T) {
	owner := mustParseName(t, "a.send.customer.test")
	for value, c := range map[string]struct {
		t       Type
		wantErr string
	}{
		"\\# 3 0102":     {TypeTLSA, "data length is 2"},
		"\"a\rb\"":       {TypeTXT, "line break"},
		"\"a\nb\"":       {TypeTXT, "line break"},
		"10 mx.test ; x": {TypeMX, "comment"},
		"( 10 mx.test )": {TypeMX, "parentheses"},
	} {
		_, err := ParseRRset(owner, c.t, 300, []string{value})
		if err == nil || !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("ParseRRset(%q) error = %v, want one containing %q", value, err, c.wantErr)
		}
	}
	for _, policy := range []string{"v=DMARC1; PSD=y", "v=DMARC1; p=none; psd=n", "v=DMARC1;\tp=none", "p=none"} {
		if err := CheckDMARCPolicy(policy); err == nil {
			t.Errorf("CheckDMARCPolicy(%q) = nil, want an error", policy)
		}
	}
}

func TestPlainTXTMatchesGeneralFormat(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	const alphabet = "aZ09  ;()'#@$=+/.~\"\\\t\x7f\xc3"
	numPlain := 0
	for range 5000 {
		var data []byte
		letters := alphabet[:1+random.IntN(len(alphabet))]
		for range 1 + random.IntN(4) {
			size := []int{0, 1, 2, 9, 255}[random.IntN(5)]
			data = append(data, byte(size))
			for range size {
				data = append(data, letters[random.IntN(len(letters))])
			}
		}
		got, ok := formatPlainTXT(data)
		if !ok {
			continue
		}
		numPlain++
		want, _ := formatTypedRDATA(TypeTXT, data)
		if parsed, err := ParseRDATA(TypeTXT, got); got != want || err != nil || !bytes.Equal(parsed, data) {
			t.Fatalf("formatPlainTXT(%q) = %s, which parses as %q, %v; want %s", data, got, parsed, err, want)
		}
	}
	if numPlain < 1000 {
		t.Errorf("only %d values were plain", numPlain)
	}
}
