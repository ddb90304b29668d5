package importfile

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/zone/dnsdata"
)

// An intendedRecord is a record as a provider stores and serves it.
type intendedRecord struct {
	name   string // relative to the zone, without escapes
	rrType string
	fields string // those before text, or before target
	text   string // of a TXT or CAA record, without escapes
	target string // without a final dot
}

// A dialect writes a record with the TTL 300 in the way of one provider's export.
type dialect func(r intendedRecord) string

// escapeBytes writes the bytes that pattern matches with a backslash and three digits in the given format.
func escapeBytes(text, pattern, format string) string {
	needsEscape := regexp.MustCompile(pattern)
	var b strings.Builder
	for _, c := range []byte(text) {
		switch {
		case needsEscape.MatchString(string(rune(c))):
			fmt.Fprintf(&b, `\`+format, c)
		case c == '"' || c == '\\':
			b.WriteString(`\` + string(rune(c)))
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}

// data returns the record's data, with its text in quoted strings. The format is that of their escapes.
func (r intendedRecord) data(format, separator string) string {
	var parts []string
	for part := range slices.Chunk([]byte(r.text), 255) {
		parts = append(parts, `"`+escapeBytes(string(part), `[^ -~]`, format)+`"`)
	}
	if r.target != "" {
		return r.fields + r.target + "."
	}
	return r.fields + strings.Join(parts, separator)
}

var dialects = map[string]dialect{
	// RFC 1035, section 5.1, as BIND and Google Cloud DNS write it.
	"BIND": func(r intendedRecord) string {
		return fmt.Sprintf("%s.old.test. 300 IN %s %s", r.name, r.rrType, r.data("%03d", " "))
	},
	// "Import and export records" in Cloudflare's documentation has the TTL 1 and the tags.
	"Cloudflare": func(r intendedRecord) string {
		return fmt.Sprintf("%s.old.test.\t1\tIN\t%s\t%s ; a note cf_tags=cf-proxied:false", r.name, r.rrType, r.data("%03d", " "))
	},
	// "DNS domain name format" and "Special characters in a TXT record value" in Amazon's documentation
	// have octal escapes. Its API returns a target as it was entered.
	"Route 53": func(r intendedRecord) string {
		name := escapeBytes(r.name, `[^a-z0-9._-]`, "%03o")
		return fmt.Sprintf("%s.old.test. 300 %s %s", name, r.rrType, strings.TrimSuffix(r.data("%03o", ""), "."))
	},
	// The zone files in DigitalOcean's tutorials have text as it is.
	"DigitalOcean": func(r intendedRecord) string {
		if r.text == "" {
			return fmt.Sprintf("%s.old.test. 300 IN %s %s", r.name, r.rrType, r.data("", ""))
		}
		return fmt.Sprintf("%s.old.test. 300 IN %s %s%s", r.name, r.rrType, r.fields, r.text)
	},
	// GoDaddy's exports have relative names, and may quote a text that its customer has quoted too.
	"GoDaddy": func(r intendedRecord) string {
		data := r.data("%03d", " ")
		if r.rrType == "TXT" && len(r.text)%5 == 0 {
			data = `"` + data + `"`
		}
		return fmt.Sprintf("%s\t300\t IN \t%s\t%s", r.name, r.rrType, data)
	},
}

func randomRecord(r *rand.Rand, n int) intendedRecord {
	pick := func(list ...string) string { return list[r.IntN(len(list))] }
	record := intendedRecord{name: fmt.Sprint(pick("", "", "*.", "_tag.", "a+b."), "host", n)}
	switch record.rrType = pick("A", "CNAME", "MX", "SRV", "CAA", "TXT", "TXT", "TXT"); record.rrType {
	case "A":
		record.fields = "192.0.2.1"
	case "CAA":
		record.fields = "0 issue "
		record.text = pick("ca.example", "ca.example; account=1", ";")
	case "TXT":
		record.text = pick("k=rsa;", "include:a.example", "token=1")
		for range r.IntN(4) {
			record.text += pick("", " ", " ", "\t", "; ") +
				pick("~all", "p=MIG+/=", "(a)", `"b"`, `c\d`, "ü", "€", "\xa9", "a@b.example", strings.Repeat("x", 200))
		}
	default:
		record.fields = map[string]string{"MX": "10 ", "SRV": "1 2 3 "}[record.rrType]
		record.target = pick("mail.old.test", "shops.vendor.example", "vendor.example")
	}
	return record
}

// served returns the record that the API would store for set, in the form of [intendedRecord.String].
func served(set api.RecordChange) (string, error) {
	owner, err := dnsdata.ParseOwner(set.Name, importApex)
	if err != nil {
		return "", err
	}
	data, err := dnsdata.ParseRDATA(dnsdata.Type(dns.StringToType[set.Type]), set.Values[0])
	if err != nil {
		return "", err
	}
	value := set.Values[0]
	switch set.Type {
	case "TXT":
		for value = ""; len(data) > 0; data = data[1+int(data[0]):] {
			value += string(data[1 : 1+int(data[0])])
		}
	case "CAA":
		value = fmt.Sprintf("%d %s %s", data[0], data[2:2+data[1]], data[2+data[1]:])
	}
	var labels []string
	for name := range owner.Suffixes() {
		labels = append(labels, name.FirstLabel())
	}
	return fmt.Sprintf("%s %d %s %q", strings.Trim(strings.Join(labels, "."), "."), set.TTL, set.Type, value), nil
}

func (r intendedRecord) String() string {
	value := r.fields + r.text
	if r.target != "" {
		value += r.target + "."
	}
	return fmt.Sprintf("%s.old.test 300 %s %q", r.name, r.rrType, value)
}

// Each record of a provider's export is read as the provider meant it, or is refused by its line.
func TestExportIsReadAsMeantOrRefused(t *testing.T) {
	for provider, write := range dialects {
		r := rand.New(rand.NewPCG(1, 1))
		numRead, numRecords := 0, 0
		for range 100 {
			records := map[int]intendedRecord{} // by line
			text := "$ORIGIN old.test.\n"
			for line := range 1 + r.IntN(12) {
				records[line+2] = randomRecord(r, line)
				text += write(records[line+2]) + "\n"
			}
			numRecords += len(records)
			file, err := ReadZone(strings.NewReader(text), importApex)
			if err != nil {
				t.Fatalf("%s: ReadZone(%q) = %v", provider, text, err)
			}
			for _, bad := range file.BadLines {
				isPlain := !regexp.MustCompile(`[^ -~]`).MatchString(records[bad.Line].text)
				if isPlain && (provider == "BIND" || provider == "Cloudflare") {
					t.Errorf("%s: %q is refused: %s", provider, write(records[bad.Line]), bad.Reason)
				}
				delete(records, bad.Line)
			}
			for i, set := range file.RRsets {
				want, ok := records[file.Lines[i][0]]
				if !ok {
					continue // it was refused after all lines had been read
				}
				if got, err := served(set); got != want.String() {
					t.Errorf("%s: %q is read as %s, %v, want %s", provider, write(want), got, err, want)
				}
				delete(records, file.Lines[i][0])
				numRead++
			}
			if len(records) > 0 {
				t.Errorf("%s: ReadZone(%q) neither reads nor refuses %v", provider, text, records)
			}
		}
		if numRead < numRecords/5 {
			t.Errorf("%s: only %d of %d records were read", provider, numRead, numRecords)
		}
	}
}
