package cli

import (
	"crypto/rand"
	"reflect"
	"strconv"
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
	want := &zoneFile{
		rrsets: []api.RRset{
			{Name: "www.old.test.", Type: "A", TTL: 3600, Values: []string{"192.0.2.1", "192.0.2.2"}},
			{Name: "sub.old.test.", Type: "NS", TTL: 60, Values: []string{"ns.other.test."}},
			{Name: `\*.sub.old.test.`, Type: "TXT", TTL: 3600, Values: []string{`"a;b" "\"\200"`}},
		},
		lineNumbersByRRset: [][]string{{"6", "11"}, {"8"}, {"10"}},
		skippedRecordNotes: []string{
			"line 3: skipped old.test. SOA, which authd manages",
			"line 4: skipped old.test. NS, which authd manages",
		},
	}
	for _, text := range []string{sampleZoneFile, strings.ReplaceAll(sampleZoneFile, "\n", "\r\n")} {
		got, err := readZoneFile(strings.NewReader(text), importApex)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("readZoneFile(%q) = %+v, %v, want %+v", text, got, err, want)
		}
	}
}

// Parentheses, and line breaks inside them, separate fields like a space (RFC 1035, section 5.1).
func TestReadZoneFileSeparators(t *testing.T) {
	for _, record := range []string{
		"HTTPS ( 1 . alpn=h2 port=8443 )",
		`TXT ( aaa bbb "c;(c" )`,
		"MX ( 10 mx.other.test. )",
	} {
		want, err := readZoneFile(strings.NewReader("a 60 "+record), importApex)
		if err != nil {
			t.Fatal(err)
		}
		rrType, data, _ := strings.Cut(record, " (")
		for _, separator := range []string{"\n", "\r\n", ")(", "; \"comment (\n"} {
			text := "a 60 " + rrType + " (" + strings.ReplaceAll(data, " ", separator)
			got, err := readZoneFile(strings.NewReader(text), importApex)
			if err != nil || !reflect.DeepEqual(got.rrsets, want.rrsets) {
				t.Errorf("readZoneFile(%q) = %+v, %v, want %+v", text, got, err, want.rrsets)
			}
		}
	}
}

// errorByBadZoneFileTail maps the lines that follow one valid line to a part of the expected error.
var errorByBadZoneFileTail = map[string]string{
	"b A 192.0.2":                        "line: 2",
	"b NOSUCHTYPE x":                     "line: 2",
	"$TTLX 600 A 192.0.2.2":              `line 2: "$TTLX" is not supported`,
	"(b A 192.0.2.2)":                    "line 2: parenthesis before the owner",
	"img.Old.test A 192.0.2.2":           `line 2: img.Old.test.old.test. has the zone's name twice: write "img.Old.test."`,
	"old.test A 192.0.2.2":               `write "old.test.", with the final dot`,
	"b MX 10 mx.old.test":                `write "mx.old.test.", with the final dot`,
	"b CNAME www\x00":                    "line 2: control character",
	"b CH TXT x":                         "line 2: class CH",
	"b 0 A 192.0.2.2":                    "line 2: the TTL is missing or 0",
	"a 120 A 192.0.2.2":                  "line 2: TTL 120 differs from TTL 60 on line 1",
	`b\999 A 192.0.2.2`:                  "line 2: ",
	"$INCLUDE other.zone":                `line 2: "$INCLUDE" is not supported`,
	"$GENERATE 0-65535 h$ A 192.0.2.1":   `line 2: "$GENERATE" is not supported`,
	"($gen)erate 0-65535 h$ A 192.0.2.1": `line 2: "($gen" is not supported`,
	"b":                                  "line: 2",
	"b 60 IN":                            "line: 2",
	"b 60 IN A":                          "line: 2",
	"b 60 IN A\n":                        "line",
	"b MX 10\nmx.other.test.":            "line 2: incomplete record",
	"b SRV 1 2\n3 c.test. ; x":           "line 2: incomplete record",
	"b MX ( 10\n)\nmx.test.":             "line",
	"b 60 IN ":                           "line",
	`b TXT "open`:                        "line 2: unclosed quote",
	"b TXT \"one\nc A 192.0.2.3\nd TXT two\"": "line 2: unclosed quote",
	`b TXT ( "open"`:                       "line 2: unclosed parenthesis",
	"b A ( 192.0.2.2\nc A 192.0.2.3":       "line 2: unclosed parenthesis",
	"b HTTPS 1 . alpn=h2 )\nc A 192.0.2.3": "line 2: unmatched parenthesis",
	"b TXT \"x\"\rc TXT \"y\"\r":           "line 2: carriage return",
	`b TXT "x\256y"`:                       "line 2: invalid escape",
	`b TXT "x\1y"`:                         "line 2: invalid escape",
	`b A \# 5 0102030405`:                  "line 2: generic data",
	"\ufeffb A 192.0.2.2":                  "line 2: non-ASCII",
}

func TestReadZoneFileErrors(t *testing.T) {
	for end, want := range errorByBadZoneFileTail {
		text := "a 60 A 192.0.2.1\n" + end
		_, err := readZoneFile(strings.NewReader(text), importApex)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("readZoneFile(%q) = %v, want an error with %q", text, err, want)
		}
	}
	if _, err := readZoneFile(strings.NewReader("; Transfer failed.\n"), importApex); err == nil {
		t.Error("readZoneFile(no records) = nil, want an error")
	}
	_, err := readZoneFile(rand.Reader, importApex)
	if err == nil || !strings.Contains(err.Error(), "larger than 2 MiB") {
		t.Errorf("readZoneFile(endless input) = %v, want an error about its size", err)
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
		file, err := readZoneFile(strings.NewReader(text), importApex)
		if err != nil {
			return
		}
		used := make(map[string]bool)
		for i, set := range file.rrsets {
			if len(set.Values) == 0 || set.TTL == 0 || len(file.lineNumbersByRRset[i]) != len(set.Values) {
				t.Fatalf("readZoneFile(%q) has %+v on lines %v, want a TTL, values and a line for each",
					text, set, file.lineNumbersByRRset[i])
			}
			for _, line := range file.lineNumbersByRRset[i] {
				if n, _ := strconv.Atoi(line); n < 1 || used[line] {
					t.Fatalf("readZoneFile(%q) has a record on line %s, want a line of its own", text, line)
				}
				used[line] = true
			}
		}
	})
}
