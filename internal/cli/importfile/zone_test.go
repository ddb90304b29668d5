package importfile

import (
	"crypto/rand"
	"reflect"
	"strings"
	"testing"

	"authd/api"
	"authd/zone/dnsdata"
)

const importApex dnsdata.Name = "\x03old\x04test\x00"

const sampleZoneFile = `$TTL 1h
@ SOA ns1 hostmaster (
	1 2 3 4 5 ) ; a comment
	NS ns1

www A 192.0.2.1
$ORIGIN sub.old.test.
@ 60 NS ns.other.test.
* TXT ( "a;b"
	"\"\200" )
W\087w.old.test. IN A 192.0.2.2`

func TestReadZoneFile(t *testing.T) {
	want := Zone{
		RRsets: []api.RecordChange{
			{Name: "www.old.test.", Type: "A", TTL: 3600, Values: []string{"192.0.2.1", "192.0.2.2"}},
			{Name: "sub.old.test.", Type: "NS", TTL: 60, Values: []string{"ns.other.test."}},
			{Name: `\*.sub.old.test.`, Type: "TXT", TTL: 3600, Values: []string{`"a;b" "\"\200"`}},
		},
		Lines: [][]int{{6, 11}, {8}, {9}},
		Skipped: []BadLine{
			{2, "skipped old.test. SOA, which authd manages"},
			{4, "skipped old.test. NS, which authd manages"},
		},
	}
	for _, text := range []string{sampleZoneFile, strings.ReplaceAll(sampleZoneFile, "\n", "\r\n")} {
		got, err := ReadZone(strings.NewReader(text), importApex)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("ReadZone(%q) = %+v, %v, want %+v", text, got, err, want)
		}
	}
}

// A skipped record is not judged, but later records inherit its owner and TTL.
func TestReadZoneFileSkipsBeforeItJudges(t *testing.T) {
	const text = `old.test 600 SOA ns.other.test john\046doe.other.test
 MX 10 mx.@
@ 5 NS ns.other.test
www 900 RRSIG what ever
 A 192.0.2.1
key. 0 ANY TSIG hmac-sha256. 1 300 32 AAAA 1 NOERROR 0
ftp A 192.0.2.2`
	got, err := ReadZone(strings.NewReader(text), importApex)
	want := []api.RecordChange{
		{Name: "old.test.", Type: "MX", TTL: 600, Values: []string{"10 mx.old.test."}},
		{Name: "www.old.test.", Type: "A", TTL: 900, Values: []string{"192.0.2.1"}},
		{Name: "ftp.old.test.", Type: "A", TTL: 900, Values: []string{"192.0.2.2"}},
	}
	if err != nil || !reflect.DeepEqual(got.RRsets, want) || len(got.BadLines) > 0 || len(got.Skipped) != 3 {
		t.Errorf("ReadZone(%q) = %+v, %v, want %+v and 3 skipped lines", text, got, err, want)
	}
}

// Parentheses, and line breaks inside them, separate fields like a space (RFC 1035, section 5.1).
func TestReadZoneFileSeparators(t *testing.T) {
	for _, record := range []string{
		`HTTPS ( 1 . alpn="h2,h3" port=8443 )`,
		`TXT ( "aaa" "bbb" "c;(c" )`,
		"MX ( 10 mx.other.test. )",
	} {
		want, err := ReadZone(strings.NewReader("a 60 "+record), importApex)
		if err != nil || len(want.RRsets) != 1 {
			t.Fatalf("ReadZone(%q) = %+v, %v, want one record", record, want, err)
		}
		rrType, data, _ := strings.Cut(record, " (")
		for _, separator := range []string{"\n", "\r\n", ")(", "; \"comment (\n"} {
			text := "a 60 " + rrType + " (" + strings.ReplaceAll(data, " ", separator)
			got, err := ReadZone(strings.NewReader(text), importApex)
			if err != nil || !reflect.DeepEqual(got.RRsets, want.RRsets) {
				t.Errorf("ReadZone(%q) = %+v, %v, want %+v", text, got, err, want.RRsets)
			}
		}
	}
}

// errorByBadZoneFileTail maps the lines that follow one valid line to a part of the error for line 2.
var errorByBadZoneFileTail = map[string]string{
	"b A 192.0.2":                             `bad A A: "192.0.2"`,
	"b NOSUCHTYPE x":                          "NOSUCHTYPE",
	"b HINFO PC Linux":                        "HINFO",
	"$TTLX 600 A 192.0.2.2":                   `"$TTLX" is not supported`,
	"$TTL":                                    "needs one value",
	"$TTL soon":                               "soon",
	"(b A 192.0.2.2)":                         "parenthesis before the owner",
	"img.Old.test A 192.0.2.2":                `img.Old.test.old.test. has the zone's name twice: write "img.Old.test."`,
	"old.test A 192.0.2.2":                    `write "old.test.", with the final dot`,
	"app CNAME shop.vendor.app":               `write "shop.vendor.app.", with the final dot`,
	"b MX 10 mx.old.test":                     `write "mx.old.test.", with the final dot`,
	"b CNAME shops.vendor.example":            `write "shops.vendor.example.", with the final dot, or "shops.vendor.example.old.test."`,
	"b.new.test. A 192.0.2.2":                 "is outside old.test.",
	"b CNAME www\x00":                         "control character",
	"b CH TXT x":                              "class CH",
	"b 0 A 192.0.2.2":                         "the TTL is missing or out of range",
	"a 120 A 192.0.2.2":                       "TTL 120 differs from TTL 60 on line 1",
	`b\999 A 192.0.2.2`:                       "invalid escape",
	`\052.b A 192.0.2.2`:                      `as Route 53 writes "*"`,
	"$INCLUDE other.zone":                     `"$INCLUDE" is not supported`,
	"$GENERATE 0-65535 h$ A 192.0.2.1":        `"$GENERATE" is not supported`,
	"($gen)erate 0-65535 h$ A 192.0.2.1":      "parenthesis before the owner",
	"b":                                       "incomplete record",
	"b 60 IN":                                 "incomplete record",
	"b 60 IN A":                               "incomplete record",
	"b MX 10\nmx.other.test.":                 "bad MX",
	"b SRV 1 2\n3 c.test. ; x":                "bad SRV",
	"b MX ( 10\n)\nmx.test.":                  "bad MX",
	`b TXT "open`:                             "unclosed quote",
	"b TXT \"one\nc A 192.0.2.3\nd TXT two\"": "unclosed quote",
	`b TXT ( "open"`:                          "unclosed parenthesis",
	"b A ( 192.0.2.2\nc A 192.0.2.3":          "unclosed parenthesis",
	"b HTTPS 1 . alpn=h2 )\nc A 192.0.2.3":    "unmatched parenthesis",
	"b TXT \"x\"\rc TXT \"y\"\r":              "carriage return",
	`b TXT "x\400y"`:                          "invalid escape",
	`b TXT "x\1y"`:                            "invalid escape",
	"b TXT k=rsa; p=MIG":                      "outside quotation marks",
	`b TXT ""v=spf1 mx ~all""`:                "outside quotation marks",
	"b CAA 0 issue ca.example; account=1":     "outside quotation marks",
	"b A 192.0.2.2 ; cf_tags=cf-proxied:true": "Cloudflare",
	`b A 192.0.2.2 ; AWS routing="WEIGHTED"`:  "routing policy",
	"b AWS ALIAS A c.example. Z1 false":       "alias of Route 53",
	"@ CNAME c.example. ; cf-proxied:true":    "is the apex of its zone",
	"sub SOA ns1 hostmaster 1 2 3 4 5":        "SOA record of sub.old.test.",
	"@ SOA ns1 hostmaster (\nb A 192.0.2.2":   "unclosed parenthesis",
	"@ NS ns1\rb A 192.0.2.2":                 "carriage return",
	"\\052 NSEC b A\n A 192.0.2.2":            "may be octal",
	`b TXT "v=spf1" mx ~all`:                  "outside quotation marks",
	`b TXT "k=rsa; " p=MIG; t=s`:              "outside quotation marks",
	`b A \# 5 0102030405`:                     "generic data",
	"\ufeffb A 192.0.2.2":                     "non-ASCII",
}

func TestReadZoneFileErrors(t *testing.T) {
	for end, want := range errorByBadZoneFileTail {
		text := "a 60 A 192.0.2.1\n" + end
		got, err := ReadZone(strings.NewReader(text), importApex)
		if err != nil || len(got.BadLines) == 0 || got.BadLines[0].Line != 2 || !strings.Contains(got.BadLines[0].Reason, want) {
			t.Errorf("ReadZone(%q) refuses %+v, %v, want line 2 with %q", text, got.BadLines, err, want)
		}
	}
	if _, err := ReadZone(strings.NewReader("; Transfer failed.\n"), importApex); err == nil {
		t.Error("ReadZone(no records) = nil, want an error")
	}
	_, err := ReadZone(rand.Reader, importApex)
	if err == nil || !strings.Contains(err.Error(), "larger than 2 MiB") {
		t.Errorf("ReadZone(endless input) = %v, want an error about its size", err)
	}
}

// FuzzReadZoneFile checks that an accepted file yields at most one record per line, and no RRset
// that the API would take for a deletion or give a default TTL.
func FuzzReadZoneFile(f *testing.F) {
	f.Add(sampleZoneFile)
	for end := range errorByBadZoneFileTail {
		f.Add("a 60 A 192.0.2.1\n" + end)
	}
	f.Fuzz(func(t *testing.T, text string) {
		file, err := ReadZone(strings.NewReader(text), importApex)
		if err != nil {
			return
		}
		used := make(map[int]bool)
		for _, skipped := range file.Skipped {
			used[skipped.Line] = true
		}
		for _, bad := range file.BadLines {
			if used[bad.Line] {
				t.Fatalf("ReadZone(%q) both skips and refuses line %d", text, bad.Line)
			}
		}
		for i, set := range file.RRsets {
			if len(set.Values) == 0 || set.TTL == 0 || len(file.Lines[i]) != len(set.Values) {
				t.Fatalf("ReadZone(%q) has %+v on lines %v, want a TTL, values and a line for each",
					text, set, file.Lines[i])
			}
			for _, line := range file.Lines[i] {
				if line < 1 || used[line] {
					t.Fatalf("ReadZone(%q) has a record on line %d, want a line of its own", text, line)
				}
				used[line] = true
			}
		}
	})
}
