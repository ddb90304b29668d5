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
	// isIndirect is set if the provider does not simply serve the record, because of a proxy or a
	// routing policy. Only some providers have those.
	isIndirect bool
}

// A dialect is the way in which one provider exports a zone.
type dialect struct {
	header, footer string                        // the lines around the records, none of which is served
	write          func(r intendedRecord) string // with the TTL 300, and any lines that accompany it
	// isAmbiguous reports whether the line of r can mean two things, apart from octal escapes.
	isAmbiguous func(r intendedRecord) bool
	hasIndirect bool // whether it can mark an indirect record
	isSigned    bool
}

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

// writeFull writes r as RFC 1035, section 5.1 has it, with a full name.
func writeFull(r intendedRecord) string {
	return fmt.Sprintf("%s.old.test.\t300\tIN\t%s\t%s", r.name, r.rrType, r.data("%03d", " "))
}

func isNeverAmbiguous(intendedRecord) bool { return false }

// isQuotedTwice chooses the texts that a customer of GoDaddy has entered with quotation marks.
func isQuotedTwice(r intendedRecord) bool { return r.rrType == "TXT" && len(r.text)%5 == 0 }

const (
	transferSOA  = "old.test.\t3600\tIN\tSOA\tns1.host.example. hostmaster.old.test. 7 7200 900 1209600 300\n"
	transferTSIG = "transfer-key.\t0\tANY\tTSIG\thmac-sha256. 1798761600 300 32 c2lnbmF0dXJl 4711 NOERROR 0 \n"
	rrsigData    = " 13 3 300 20270201000000 20270101000000 4711 old.test. c2lnbmF0 dXJl"
)

var dialects = map[string]dialect{
	"BIND": {
		header: "$ORIGIN .\n$TTL 3600\t; 1 hour\nold.test\tIN SOA\tns1.old.test. hostmaster.old.test. (\n" +
			"\t\t7 ; serial\n\t\t7200 900 1209600 300 )\n\t\tNS\tns1.old.test.\n$ORIGIN old.test.\n",
		write:       writeFull,
		isAmbiguous: isNeverAmbiguous,
	},
	// dig prints a TSIG record after each message of a transfer.
	"signed transfer": {
		header: "\n; <<>> DiG 9.20 <<>> old.test AXFR\n;; global options: +cmd\n" + transferSOA +
			"old.test.\t3600\tIN\tRRSIG\tSOA" + rrsigData + "\n" +
			"old.test.\t3600\tIN\tNS\tns1.host.example.\n" +
			"old.test.\t3600\tIN\tDNSKEY\t257 3 13 cHVibGlj a2V5\n" +
			"old.test.\t3600\tIN\tCDNSKEY\t257 3 13 cHVibGlj a2V5\n" +
			"old.test.\t3600\tIN\tCDS\t4711 13 2 ABCD EF01\n" +
			"old.test.\t0\tIN\tNSEC3PARAM 1 0 0 -\n" +
			"old.test.\t0\tIN\tTYPE65534 \\# 5 0D12670001\n" + transferTSIG,
		footer: "0P9MHAVEQVM6T7VBL5LOP2U3T2RP3TOM.old.test. 300 IN NSEC3 1 0 0 - 2T7B4G4VSA5SMI47K61MV5BV1A22BOJR A\n" +
			transferSOA + transferTSIG + ";; XFR size: 40 records (messages 2, bytes 4096)\n",
		write: func(r intendedRecord) string {
			return fmt.Sprintf("%s\n%[2]s.old.test.\t300\tIN\tRRSIG\t%[3]s%[4]s\n"+
				"%[2]s.old.test.\t300\tIN\tNSEC\told.test. %[3]s RRSIG NSEC", writeFull(r), r.name, r.rrType, rrsigData)
		},
		isAmbiguous: isNeverAmbiguous,
		isSigned:    true,
	},
	// Cloudflare's exports have the TTL 1, tags, and no final dot in the owner of the SOA record.
	"Cloudflare": {
		header: ";;\n;; Domain:     old.test.\n;;\n;; SOA Record\n" +
			"old.test\t3600\tIN\tSOA\ta.ns.host.example. dns.host.example. 7 10000 2400 604800 3600\n\n" +
			";; NS Records\nold.test.\t86400\tIN\tNS\ta.ns.host.example.\n\n",
		write: func(r intendedRecord) string {
			return fmt.Sprintf("%s.old.test.\t1\tIN\t%s\t%s ; a note cf_tags=cf-proxied:%t",
				r.name, r.rrType, r.data("%03d", " "), r.isIndirect)
		},
		isAmbiguous: isNeverAmbiguous,
		hasIndirect: true,
	},
	// "DNS domain name format" and "Special characters in a TXT record value" in Amazon's documentation
	// have octal escapes. Its API returns a target as it was entered. cli53 adds the comments.
	"Route 53": {
		header: "$ORIGIN old.test.\n@\t172800\tIN\tNS\tns-1.host.example\n" +
			"@\t900\tIN\tSOA\tns-1.host.example. john\\056doe.host.example. 1 7200 900 1209600 86400\n",
		write: func(r intendedRecord) string {
			name := escapeBytes(r.name, `[^a-z0-9._-]`, "%03o")
			line := fmt.Sprintf("%s.old.test. 300 %s %s", name, r.rrType, strings.TrimSuffix(r.data("%03o", ""), "."))
			if r.isIndirect {
				line += ` ; AWS routing="WEIGHTED" weight=0 identifier="spare"`
			}
			return line
		},
		isAmbiguous: func(r intendedRecord) bool { return r.target != "" || strings.ContainsAny(r.name, "*+") },
		hasIndirect: true,
	},
	// The zone files in DigitalOcean's tutorials have text as it is.
	"DigitalOcean": {
		header: "$ORIGIN old.test.\n$TTL 1800\n" +
			"old.test. IN SOA ns1.host.example. hostmaster.old.test. 7 10800 3600 604800 1800\n" +
			"old.test. 1800 IN NS ns1.host.example.\n",
		write: func(r intendedRecord) string {
			if r.text == "" {
				return writeFull(r)
			}
			return fmt.Sprintf("%s.old.test. 300 IN %s %s%s", r.name, r.rrType, r.fields, r.text)
		},
		isAmbiguous: func(r intendedRecord) bool { return strings.ContainsAny(r.text, ` ;()"\`) },
	},
	// GoDaddy's exports have relative names, some of which end in ".@". They may quote a text that its
	// customer has quoted too.
	"GoDaddy": {
		header: "; Domain: old.test\n\n$ORIGIN old.test.\n\n; SOA Record\n" +
			"@\t3600\t IN \tSOA\tns1.host.example.\tdns.host.example (\n\t\t7\n\t\t28800\n\t\t7200\n\t\t604800\n\t\t600\n\t\t) \n",
		footer: "\n; NS Record\n@\t3600\t IN \tNS\tns1.host.example.\n",
		write: func(r intendedRecord) string {
			name, data := r.name, r.data("%03d", " ")
			if r.rrType == "SRV" {
				name += ".@"
				data = strings.Replace(data, ".old.test.", ".@", 1)
			}
			if isQuotedTwice(r) {
				data = `"` + data + `"`
			}
			return fmt.Sprintf("%s\t300\t IN \t%s\t%s", name, r.rrType, data)
		},
		isAmbiguous: isQuotedTwice,
	},
	// cPanel quotes only the strings of a TXT record that need it.
	"cPanel": {
		header: "; Zone file for old.test\n$TTL 14400\nold.test.\t86400\tIN\tSOA\tns1.host.example.\troot.host.example.\t(\n" +
			"\t\t7 ;Serial Number\n\t\t3600 ;refresh\n\t\t1800 ;retry\n\t\t1209600 ;expire\n\t\t86400 ;minimum\n\t)\n" +
			"old.test.\t86400\tIN\tNS\tns1.host.example.\n",
		write: func(r intendedRecord) string {
			data := r.data("%03d", " ")
			if r.rrType == "TXT" {
				var parts []string
				for part := range slices.Chunk([]byte(r.text), 255) {
					if text := string(part); regexp.MustCompile(`[^!-~]|["\\()]`).MatchString(text) {
						parts = append(parts, `"`+escapeBytes(text, `[^ -~]`, "%03d")+`"`)
					} else {
						parts = append(parts, strings.ReplaceAll(text, ";", `\;`))
					}
				}
				data = strings.Join(parts, " ")
			}
			return fmt.Sprintf("%s\t300\tIN\t%s\t%s", r.name, r.rrType, data)
		},
		isAmbiguous: isNeverAmbiguous,
	},
}

func randomRecord(r *rand.Rand, n int) intendedRecord {
	pick := func(list ...string) string { return list[r.IntN(len(list))] }
	record := intendedRecord{name: fmt.Sprint(pick("", "", "*.", "_tag.", "a+b."), "host", n)}
	switch record.rrType = pick("A", "CNAME", "MX", "SRV", "CAA", "TXT", "TXT", "TXT", "DKIM"); record.rrType {
	case "A":
		record.fields = "192.0.2.1"
		record.isIndirect = r.IntN(4) == 0
	case "DKIM": // keys of 2,048 and 4,096 bits
		record.rrType = "TXT"
		record.text = pick("v=DKIM1; k=rsa; p=", "v=DKIM1;p=") + strings.Repeat("MIIB+/", 65+r.IntN(2)*57) + pick("", ";")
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

// Each record of a provider's export is read as the provider meant it, or is refused by its line. No
// line is refused unless it can mean two things, so a file without such a line is accepted.
func TestExportIsReadAsMeantOrRefused(t *testing.T) {
	needsEscape := regexp.MustCompile(`[^ -~]`) // whose digits may be octal
	for provider, d := range dialects {
		r := rand.New(rand.NewPCG(1, 1))
		numAccepted := 0
		const numFiles = 100
		for range numFiles {
			records := map[int]intendedRecord{} // by line
			text := d.header
			for i := range 1 + r.IntN(8) {
				record := randomRecord(r, i)
				record.isIndirect = record.isIndirect && d.hasIndirect
				records[1+strings.Count(text, "\n")] = record
				text += d.write(record) + "\n"
			}
			text += d.footer
			file, err := ReadZone(strings.NewReader(text), importApex)
			if err != nil {
				t.Fatalf("%s: ReadZone(%q) = %v", provider, text, err)
			}
			if isSigned := file.NumDNSSECRecords > 0; isSigned != d.isSigned {
				t.Errorf("%s: ReadZone(%q) finds %d records of DNSSEC", provider, text, file.NumDNSSECRecords)
			}
			if len(file.BadLines) == 0 {
				numAccepted++
			}
			refused := map[int]bool{}
			for _, bad := range file.BadLines {
				record, ok := records[bad.Line]
				mayRefuse := ok && (record.isIndirect || d.isAmbiguous(record) || needsEscape.MatchString(record.text))
				if !mayRefuse {
					t.Errorf("%s: %q is refused: %s", provider, strings.Split(text, "\n")[bad.Line-1], bad.Reason)
				}
				refused[bad.Line] = true
				delete(records, bad.Line)
			}
			for i, set := range file.RRsets {
				line := file.Lines[i][0]
				if refused[line] {
					continue // after all lines had been read
				}
				want := records[line]
				if got, err := served(set); got != want.String() || want.isIndirect {
					t.Errorf("%s: %q is read as %s, %v, want %s, or a refusal", provider, d.write(want), got, err, want)
				}
				delete(records, line)
			}
			if len(records) > 0 {
				t.Errorf("%s: ReadZone(%q) neither reads nor refuses %v", provider, text, records)
			}
		}
		if numAccepted < numFiles/20 {
			t.Errorf("%s: only %d of %d files were accepted", provider, numAccepted, numFiles)
		}
	}
}
