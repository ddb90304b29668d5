package importfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"unicode/utf16"

	"authd/api"
)

func noKeyFiles(file string) (string, error) { return "", errors.New("no file " + file) }

func mustRead(t *testing.T, text string) ([]api.ImportItem, []BadLine) {
	t.Helper()
	list, err := Read(strings.NewReader(text), noKeyFiles)
	if err != nil {
		t.Fatal(err)
	}
	return list.Items, list.BadLines
}

func TestReadProducesAPIItems(t *testing.T) {
	csvRows, bad := mustRead(t, "domain,tenant,mode,pool,signing_scope,cname_targets,return_path_domain,from_domains,id\n"+
		"send.a.example,acme,delegated,bulk,a.example,,,a.example x.send.a.example,snhw5kq2dj3zt6mfx4cpeb7rua\n"+
		"b.example,acme,cname,,,S1=x.p-dns.test;s2=y.p-dns.test;Bounce=z.p-dns.test,em4.b.example\n"+
		"c.example,acme,cname,,,s1;s2\n"+
		"d.example,acme,cname,,,s1=w.p-dns.test;s2\n")
	if len(bad) > 0 {
		t.Fatalf("bad lines = %v, want none", bad)
	}
	var jsonRows []api.ImportItem
	err := json.Unmarshal([]byte(`[
{"tenant":"acme","domain":"send.a.example","mode":"delegated","pool":"bulk","signing_scope":"a.example",
"from_domains":["a.example","x.send.a.example"],"id":"snhw5kq2dj3zt6mfx4cpeb7rua"},
{"tenant":"acme","domain":"b.example","mode":"cname","dkim_selectors":["s1","s2"],"return_path_domain":"em4.b.example","cname_targets":{"dkim":["x.p-dns.test","y.p-dns.test"],"bounce":"z.p-dns.test"}},
{"tenant":"acme","domain":"c.example","mode":"cname","dkim_selectors":["s1","s2"],"cname_targets":{}},
{"tenant":"acme","domain":"d.example","mode":"cname","dkim_selectors":["s1","s2"],"cname_targets":{"dkim":["w.p-dns.test",""]}}
]`), &jsonRows)
	if err != nil {
		t.Fatal(err)
	}
	for i := range csvRows {
		csvRows[i].Line, jsonRows[i].Line = 0, 0
		if a, b := mustMarshal(t, csvRows[i]), mustMarshal(t, jsonRows[i]); a != b {
			t.Errorf("item from CSV = %s, want %s", a, b)
		}
	}
	if len(csvRows) != 4 || len(jsonRows) != 4 {
		t.Errorf("got %d CSV and %d JSON items, want 4 of each", len(csvRows), len(jsonRows))
	}
}

func TestReadReportsEveryBadLine(t *testing.T) {
	text := "tenant,domain,mode,pool,cname_targets\n" +
		"acme,send.good.example,delegated,,\n" + // line 2
		",send.a.example,,,\n" +
		"acme,,,,\n" +
		"acme,send..example,,,\n" +
		"acme,bücher .example,,,\n" +
		"acme,*.a.example,,,\n" +
		"acme,send.b.example,both,,\n" +
		"acme,SEND.good.example.,,,\n" + // line 9 duplicates line 2
		"acme,send.c.example,oops,,\n" +
		"acme,send.d.example,,,a=x.test;a=y.test\n" +
		"acme,send..e.example\n" +
		"acme,e.example,cname,,s1=\n" +
		"acme,f.example,cname,,what:s1=x.p-dns.test\n" +
		"acme,send.h.example,,,,more\n" +
		"acme,i.example,cname,,s1=x.p-dns.test\n" +
		"acme,j.example,cname,,s1=x.p-dns.test;s1\n" +
		"acme,k.example,cname,,s1;s1\n" +
		"acme,\"send.g.example,,,\n"
	rows, bad := mustRead(t, text)
	if len(rows) != 1 {
		t.Errorf("got %d valid items, want 1", len(rows))
	}
	want := []struct {
		line    int
		wantErr string
	}{
		{3, "tenant: missing"}, {4, "domain: missing"}, {5, "domain: "}, {6, "domain: "}, {7, "domain: "},
		{8, `mode: "both" is neither`}, {9, "send.good.example of tenant acme already appears on line 2"},
		{10, `mode: "oops"`}, {11, `"a" appears twice`}, {12, "domain: "},
		{13, `cname_targets: "s1=" is not in the format NAME=TARGET`},
		{14, `cname_targets: "what:s1": write bounce=TARGET or tracking=TARGET, and name the host in the column return_path_domain or tracking_domain`},
		{15, "6 fields, but the header has 5"},
		{16, `cname_targets: "s1" is the only selector`},
		{17, `"s1" appears twice`}, {18, `"s1" appears twice`}, {19, "not CSV"},
	}
	if len(bad) != len(want) {
		t.Fatalf("got %d bad lines, want %d: %v", len(bad), len(want), bad)
	}
	for i, w := range want {
		if bad[i].Line != w.line || !strings.Contains(bad[i].Reason, w.wantErr) {
			t.Errorf("bad line = %+v, want line %d with %q", bad[i], w.line, w.wantErr)
		}
	}
}

// Spreadsheets write a byte order mark.
func TestReadSkipsBOMAndRejectsDuplicates(t *testing.T) {
	rows, bad := mustRead(t,
		"\ufefftenant,domain,mode\nacme,a.example,cname\nacme,a.example,delegated\nacme,a.example,cname\n")
	if len(rows) != 1 {
		t.Errorf("got %d items, want 1", len(rows))
	}
	if len(bad) != 2 || bad[1].Line != 4 || !strings.Contains(bad[0].Reason, "already appears on line 2") {
		t.Errorf("bad lines = %+v, want duplicates on lines 3 and 4", bad)
	}
}

// Spreadsheets use a separator that depends on the locale, keep blank rows, and omit trailing empty
// cells. People also vary the spelling of headers and domain names.
func TestReadAcceptsSpreadsheetDialects(t *testing.T) {
	utf16le := func(text string) string {
		b := []byte("\xff\xfe")
		for _, unit := range utf16.Encode([]rune(text)) {
			b = append(b, byte(unit), byte(unit>>8))
		}
		return string(b)
	}
	for name, text := range map[string]string{
		"semicolons":             "tenant;domain;mode;pool\r\nacme;a.example;cname;\"Köln;gold\"\r\n",
		"sep= line":              "sep=;\r\ntenant;domain;mode;pool\r\nacme;a.example;cname;\"Köln;gold\"\r\n",
		"quoted sep= line":       "\"sep=,\"\r\ntenant,domain,mode,pool\r\nacme,a.example,cname,Köln;gold\r\n",
		"tabs":                   "tenant\tdomain\tmode\tpool\nacme\ta.example\tcname\tKöln;gold\n",
		"UTF-16 with tabs":       utf16le("tenant\tdomain\tmode\tpool\r\nacme\ta.example\tcname\tKöln;gold\r\n"),
		"blank rows":             "tenant,domain,mode,pool\r\n,,,\r\nacme,a.example,cname,Köln;gold\r\n,,,\r\n\" \",,,\r\n",
		"appended columns":       "tenant,domain\r,mode,pool\nacme,a.example\r,cname,Köln;gold\n",
		"CR with a final LF":     "tenant,domain,mode,pool\racme,a.example,cname,Köln;gold\n",
		"CR with a quoted LF":    "tenant,domain,mode,pool,\"#a\nb\"\racme,a.example,cname,Köln;gold,\"c\nd\"\r",
		"blank columns":          "tenant,domain,mode,pool,,\nacme,a.example,cname,Köln;gold,,\n",
		"trailing cells omitted": "tenant,domain,mode,pool,key_file,selector\nacme,a.example,cname,Köln;gold\n",
		"capitals":               "Tenant,Domain,Mode,Pool\nacme,A.Example,CNAME,Köln;gold\n",
		"column aliases":         "Customer ID,Domain Name,mode,pool\nacme,a.example,cname,Köln;gold\n",
		"domain as URL":          "tenant,domain,mode,pool\nacme,https://a.example/login , Cname ,Köln;gold\n",
	} {
		rows, bad := mustRead(t, text)
		if len(rows) != 1 || len(bad) != 0 {
			t.Errorf("%s: got %d items and bad lines %v, want 1 item and none", name, len(rows), bad)
			continue
		}
		r := rows[0]
		if r.Tenant != "acme" || r.Domain != "a.example" {
			t.Errorf("%s: item = %+v, want a.example of acme", name, r)
		}
		if r.Mode != api.ModeCNAME || r.Pool != "Köln;gold" {
			t.Errorf("%s: item = %+v, want the mode cname and the pool Köln;gold", name, r)
		}
	}
	if _, bad := mustRead(t, "tenant;domain;pool\nacme;a.example;x;gold\n"); len(bad) != 1 ||
		!strings.Contains(bad[0].Reason, "quote any cell") {
		t.Errorf("with an unquoted separator in a cell, bad lines = %v, want one that suggests quotes", bad)
	}
}

// The first header cell may be quoted even if it follows a byte order mark.
func TestReadAcceptsQuotedHeaderAfterBOM(t *testing.T) {
	rows, bad := mustRead(t, "\ufeff\"tenant\",\"domain\"\r\n\"acme\",\"send.a.example\"\r\n")
	if len(rows) != 1 || len(bad) != 0 {
		t.Fatalf("items = %+v, bad lines = %+v, want only one item", rows, bad)
	}
	if rows[0].Tenant != "acme" || rows[0].Domain != "send.a.example" {
		t.Errorf("item = %+v, want send.a.example of acme", rows[0])
	}
}

// An unclosed quote must be reported without swallowing the following lines, which --skip-invalid would
// otherwise drop silently.
func TestStrayQuoteAffectsOnlyItsLine(t *testing.T) {
	rows, bad := mustRead(t, "tenant,domain,pool\n"+
		"acme,send.a.example,\"gold\n"+
		"acme,send.b.example,\n"+
		"acme,send.c.example,x\"gold\"\n"+
		"acme,send.d.example,\"gold\"\n")
	if len(rows) != 2 || rows[0].Line != 3 || rows[1].Line != 5 {
		t.Fatalf("items = %+v, want those on lines 3 and 5", rows)
	}
	if rows[1].Pool != "gold" {
		t.Errorf("items = %+v, want the second in the pool gold", rows)
	}
	if len(bad) != 2 || bad[0].Line != 2 || bad[1].Line != 4 {
		t.Fatalf("bad lines = %+v, want lines 2 and 4", bad)
	}
	if !strings.Contains(bad[0].Reason, "not CSV") {
		t.Errorf("bad lines = %+v, want a CSV error first", bad)
	}
}

func TestReadCellsWithLineBreaks(t *testing.T) {
	for _, tt := range []struct{ text, items, reason string }{
		{"tenant,domain,#note\na,a.example,\"x\n\n\"\"y\"\", z\nw\"\nb,b.example", "2 a.example 6 b.example", ""},
		{"\"#My\nnote\",tenant,domain\n\"x\ny\",a,a.example\n,b,b.example", "3 a.example 5 b.example", ""},
		{"\"Customer\nID\",domain\na,\"a.example\n\"", "3 a.example", ""},
		{"tenant,domain,from_domains\na,a.example,\"x.a.example\ny.a.example\"", "2 a.example x.a.example y.a.example", ""},
		{"tenant,domain\na,\"a.example\nc.example\"\nb,b.example", "4 b.example", "domain: has a line break"},
		{"tenant,domain,#size\na,a.example,\"7\nc,c.example,5\"\nb,b.example", "4 b.example", "up to 3, which look like rows"},
	} {
		items, bad := mustRead(t, tt.text)
		var got []string
		for _, item := range items {
			got = append(append(got, fmt.Sprint(item.Line), item.Domain), item.FromDomains...)
		}
		if strings.Join(got, " ") != tt.items {
			t.Errorf("Read(%q) has the items %q, want %s", tt.text, got, tt.items)
		}
		if (len(bad) == 0) != (tt.reason == "") || !strings.Contains(fmt.Sprint(bad), tt.reason) {
			t.Errorf("Read(%q) has the bad lines %v, want %q", tt.text, bad, tt.reason)
		}
	}
}

// Domains without an account must not all land in one tenant, who could then send as any of them.
func TestReadRejectsNull(t *testing.T) {
	for _, row := range []string{"NULL,a.example", `"null",a.example`, `\N,a.example`, "None,a.example", "a,a.example,NULL"} {
		items, bad := mustRead(t, "tenant,domain,selector\n"+row+"\nnullable,b.example")
		if len(items) != 1 || len(bad) != 1 || !strings.Contains(bad[0].Reason, "marks a missing value") {
			t.Errorf("Read(%q) = %v, %v, want only that row rejected as a missing value", row, items, bad)
		}
	}
}

// Invalid UTF-8 would be altered on its way to the server.
func TestReadRejectsInvalidUTF8(t *testing.T) {
	rows, bad := mustRead(t, "tenant,domain,pool\nacme,send.a.example,M\xfcnchen\n")
	if len(rows) != 0 {
		t.Errorf("got %d items, want none", len(rows))
	}
	if len(bad) != 1 || bad[0].Line != 2 || !strings.Contains(bad[0].Reason, "save the file as UTF-8") {
		t.Errorf("bad lines = %+v, want only a UTF-8 error on line 2", bad)
	}
}

func TestReadRejectsMalformedFiles(t *testing.T) {
	for text, wantErr := range map[string]string{
		"\xff\xfet\x00e\x00": `column "tenant" is missing`,
		"\"tenant,domain\n":  "line 1: the header is not CSV",
		"tenant,domain\nacme," + strings.Repeat("x", maxLineLen): "line 2: longer than",
		"":                           "empty",
		"PK\x03\x04\x14\x00":         "save the list as CSV",
		"tenant,mode\n":              `column "domain" is missing`,
		"tenant,domain,tenant\n":     `column "tenant" appears twice`,
		"account,domain,customer\n":  `column "tenant" appears twice, the second time as "customer"`,
		"send.a.example,acme\na,b\n": "the first line must name the columns",
		"tenant,domian\n":            `unknown column "domian": if it is "domain", correct it`,
		"tenant,domain,Key File1\n":  `if it is "key_file", correct it`,
		"tenant,domain,slector\n":    `if it is "selector", correct it`,
		"tenant,domain,pools\n":      `if it is "pool", correct it`,
	} {
		_, err := Read(strings.NewReader(text), noKeyFiles)
		if err == nil || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("Read(%q) error = %v, want %q in it", text, err, wantErr)
		}
	}
}

// A platform's customer list often has extra columns. Read lists them in an error unless they are
// marked with #, and then ignores their contents.
func TestReadRejectsUnknownColumns(t *testing.T) {
	for _, c := range []struct{ header, marked, row, unknown string }{
		{"Code,Company,tenant,domain,Domain 2", "#Code,# Company,tenant,domain,#Domain 2",
			"7,Initech,acme,a.example,b.example", "Code, Company, Domain 2"},
		{"customer,tenant,domain,domain_name", "#customer,tenant,domain,#domain_name",
			"Initech Ltd,acme,a.example,x", "customer, domain_name"},
		{"tenant,domain,Stra\xdfe", "tenant,domain,#Stra\xdfe", "acme,a.example,K\xf6nigstr. 1", "Stra?e"},
		{`"Plan, old";tenant;domain`, `"#Plan, old";tenant;domain`, "x;acme;a.example", "Plan, old"},
		{"tenant,,domain", "tenant,#,domain", "acme,x,a.example", "number 2"},
	} {
		if _, err := Read(strings.NewReader(c.header+"\n"+c.row), noKeyFiles); err == nil ||
			!strings.Contains(err.Error(), "unknown columns: "+c.unknown+".") {
			t.Errorf("Read(header %s) error = %v, want unknown columns: %s", c.header, err, c.unknown)
		}
		list, err := Read(strings.NewReader(c.marked+"\n"+c.row), noKeyFiles)
		if err != nil {
			t.Fatalf("Read(header %s): %v", c.marked, err)
		}
		if len(list.BadLines) > 0 || len(list.Items) != 1 {
			t.Fatalf("Read(header %s) = %+v, want only one item", c.marked, list)
		}
		if list.Items[0].Tenant != "acme" || list.Items[0].Domain != "a.example" {
			t.Errorf("Read(header %s) = %+v, want a.example of acme", c.marked, list)
		}
	}
}

func TestReadLoadsKeyFiles(t *testing.T) {
	text := "tenant,domain,key_file,selector\nacme,send.a.example,a.pem,s2024\nacme,send.b.example,none.pem,s1\nacme,send.c.example,,s1\n"
	list, err := Read(strings.NewReader(text), func(file string) (string, error) {
		if file != "a.pem" {
			return "", errors.New("no file " + file)
		}
		return "PEM", nil
	})
	items, bad := list.Items, list.BadLines
	if err != nil {
		t.Fatal(err)
	}
	if len(items) != 1 {
		t.Fatalf("items = %v, want 1", items)
	}
	if len(bad) != 2 || bad[0].Reason != "key_file: no file none.pem" {
		t.Fatalf("bad lines = %v, want 2, the first about none.pem", bad)
	}
	if k := items[0].ExistingKeys; len(k) != 1 || k[0].Selector != "s2024" || k[0].PrivateKey != "PEM" {
		t.Errorf("Keys = %+v, want the contents of a.pem with selector s2024", k)
	}
}

func FuzzReadImport(f *testing.F) {
	f.Add("tenant,domain,mode,pool\nacme,send.a.example,delegated,default\n")
	f.Add("tenant,domain\n\"a\nb\",c\n")
	f.Add("\ufefftenant,domain,cname_targets\na,b.example,k1=x;k2=y;k3=z\n")
	f.Fuzz(func(t *testing.T, text string) {
		list, err := Read(strings.NewReader(text), noKeyFiles)
		rows, bad := list.Items, list.BadLines
		if err == nil && len(rows)+len(bad) > strings.Count(text, "\n")+strings.Count(text, "\r")+1 {
			t.Fatalf("got %d items and %d bad lines, more than the lines in %q", len(rows), len(bad), text)
		}
		for _, r := range rows {
			if r.Tenant == "" || r.Domain == "" || r.Line < 1 {
				t.Fatalf("accepted item %+v lacks a tenant, domain or line number", r)
			}
		}
	})
}

func mustMarshal(t *testing.T, v any) string {
	t.Helper()
	text, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// A target that several customers' CNAME records point to cannot be bound to one domain, so it is
// removed from the items.
func TestRemoveSharedTargets(t *testing.T) {
	text := "tenant,domain,mode,cname_targets,tracking_domain,return_path_domain\n" +
		"acme,a.example,cname,s1=s1.a.old.test;s2=s2.a.old.test;tracking=track.old.test,click.a.example\n" +
		"acme,b.example,cname,s1=s1.b.old.test;s2=s2.b.old.test;tracking=Track.old.test.,click.b.example\n" +
		"acme,c.example,cname,s1=s1.a.old.test;s2=s2.c.old.test\n" +
		"acme,d.example,cname,s1=s1.d.old.test;s2=s2.d.old.test;bounce=u4.old.test;tracking=u4.old.test,url.d.example,em.d.example\n"
	list, err := Read(strings.NewReader(text), noKeyFiles)
	if err != nil || len(list.BadLines) > 0 {
		t.Fatalf("Read() = %+v, %v, want no errors", list, err)
	}
	shared := removeSharedTargets(list.Items)
	if len(shared) != 2 || shared["track.old.test"] != 2 || shared["s1.a.old.test"] != 2 {
		t.Errorf("removeSharedTargets() = %v, want track.old.test and s1.a.old.test with 2 items each", shared)
	}
	var got []string
	for _, item := range list.Items {
		got = append(got, strings.Join(item.CNAMETargets.DKIM, ";")+" "+
			item.CNAMETargets.Bounce+" "+item.CNAMETargets.Tracking)
	}
	if want := []string{";s2.a.old.test  ", "s1.b.old.test;s2.b.old.test  ", ";s2.c.old.test  ",
		"s1.d.old.test;s2.d.old.test u4.old.test u4.old.test"}; !slices.Equal(got, want) {
		t.Errorf("remaining targets = %q, want %q", got, want)
	}
}

func TestReadRejectsTenantsThatDifferOnlyInCase(t *testing.T) {
	list, err := Read(strings.NewReader("tenant,domain\nOrg_1,a.example\norg_1,b.example\nOrg_1,c.example\n"), nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(list.BadLines) != 1 || list.BadLines[0].Line != 3 {
		t.Errorf("Read() = %+v, want line 3 rejected", list)
	}
	if list.Items[0].Tenant != "Org_1" {
		t.Errorf("Read() = %+v, want Org_1 accepted", list)
	}
}

func TestReadTakesTwoKeys(t *testing.T) {
	for cells, want := range map[string]string{
		"rsa.pem;ed.pem,r1;e1":   "r1=rsa.pem e1=ed.pem ",
		"rsa.pem; ed.pem,r1; e1": "r1=rsa.pem e1=ed.pem ",
		"a;b.pem,r1":             "r1=a;b.pem ",
		"both.pem,r1;e1":         "key_file: name one file for each selector, as in rsa.pem;ed25519.pem",
	} {
		text := "tenant,domain,key_file,selector\nacme,a.example," + cells
		list, err := Read(strings.NewReader(text), func(file string) (string, error) { return file, nil })
		got := ""
		for _, item := range list.Items {
			for _, k := range item.ExistingKeys {
				got += k.Selector + "=" + string(k.PrivateKey) + " "
			}
		}
		for _, bad := range list.BadLines {
			got += bad.Reason
		}
		if got != want || err != nil {
			t.Errorf("Read(%q) = %q, %v, want %q", text, got, err, want)
		}
	}
}

func TestReadRefusesNamesThatAreEncodedTwice(t *testing.T) {
	for _, name := range []string{"bücher", "café", "españa", "łódź", "straße", "œuvre", "čaša", "пример", "δοκιμή", "例え"} {
		if items, bad := mustRead(t, "tenant,domain\nacme,"+name+".example"); len(items) != 1 {
			t.Errorf("%s is refused: %v", name, bad)
		}
		for _, encoding := range []*charmap.Charmap{charmap.Windows1252, charmap.ISO8859_1, charmap.Macintosh} {
			twice, _ := encoding.NewDecoder().String(name + ".example")
			for _, row := range []string{twice + ",", "a.example," + twice} {
				_, bad := mustRead(t, "tenant,domain,from_domains\nacme,"+row)
				isLossy := strings.ContainsRune(twice, utf8.RuneError) // no name has that character, so it is refused too
				if !isLossy && (len(bad) != 1 || !strings.Contains(bad[0].Reason, name+".example")) {
					t.Errorf("%q in %s is refused with %v, want a reason that names %s", row, encoding, bad, name)
				}
			}
		}
	}
}
