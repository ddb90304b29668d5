package keys

import (
	"encoding/base64"
	"encoding/json"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"unicode/utf16"
)

// readKeyToolTestdata returns a file from testdata/tools, which holds the output of other key
// tools. See the README there.
func readKeyToolTestdata(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("testdata", "tools", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func TestParseKeyPairsFromOtherTools(t *testing.T) {
	for private, public := range map[string]string{
		"test-opendkim-genkey.private": "test-opendkim-genkey.txt",
		"test-bind-rsa.private":        "test-bind-rsa.key",
		"test-bind-ed25519.private":    "test-bind-ed25519.key",
		"test-openssl-pkcs1.private":   "test-openssl-pkcs1.public",
		"test-openssl-ed25519.private": "test-openssl-ed25519.public",
		"test-rspamadm-ed25519.stdout": "test-rspamadm-ed25519.stdout", // the output has both keys
	} {
		p, err := ParsePrivate(readKeyToolTestdata(t, private))
		if err != nil {
			t.Errorf("ParsePrivate(%s) = %v, want nil", private, err)
			continue
		}
		if err := p.SelfTest(); err != nil {
			t.Errorf("%s: SelfTest() = %v, want nil", private, err)
		}
		publicKey, err := ParsePublic(readKeyToolTestdata(t, public))
		if err != nil || publicKey.Payload() != p.Payload() {
			t.Errorf("ParsePublic(%s) did not return the public key of %s (error %v), want a match", public, private, err)
		}
	}
	if _, err := ParsePrivate(readKeyToolTestdata(t, "test-rspamadm-rsa.stdout")); err != nil {
		t.Errorf("ParsePrivate(PEM key followed by its DNS record) = %v, want nil", err)
	}
}

func TestParsePublicAcceptsTXTPresentationFormats(t *testing.T) {
	want, err := ParsePublic(readKeyToolTestdata(t, "test-opendkim-genkey.txt"))
	if err != nil {
		t.Fatal(err)
	}
	short := readKeyToolTestdata(t, "test-dig-short.txt")
	_, quoted, _ := strings.Cut(short, "\n") // the first line is the target of a CNAME
	joined := strings.ReplaceAll(strings.Trim(strings.TrimSpace(quoted), `"`), `" "`, "")
	_, bare, _ := strings.Cut(joined, "p=")
	for name, text := range map[string]string{
		"dig +short, through a CNAME":          short,
		"dig":                                  readKeyToolTestdata(t, "test-dig.txt"),
		"semicolons escaped":                   strings.ReplaceAll(quoted, ";", `\;`),
		"semicolons as decimal escapes":        strings.ReplaceAll(quoted, ";", `\059`),
		"curly quotes":                         strings.ReplaceAll(strings.ReplaceAll(quoted, `"v`, "“v"), `"`, "”"),
		"no quotes":                            joined,
		"as a console shows it":                "TXT  test._domainkey  " + joined,
		"from Windows":                         "\ufeff" + joined + "\r\n",
		"only the p= value":                    bare,
		"only the p= value, in quoted strings": `"` + bare[:200] + `" "` + bare[200:] + `"`,
	} {
		if got, err := ParsePublic(text); err != nil || got.Payload() != want.Payload() {
			t.Errorf("%s: ParsePublic error = %v, want nil and the original key", name, err)
		}
	}
}

// mangledPEMVariants returns the forms that a PEM file can take after passing through editors,
// shells and configuration files, by description.
func mangledPEMVariants(t *testing.T, pem string) map[string]string {
	t.Helper()
	escaped := strings.ReplaceAll(pem, "\n", `\n`)
	document, err := json.Marshal(map[string]any{"data": map[string]any{"data": map[string]string{"private_key": pem, "public": "x"}}})
	if err != nil {
		t.Fatal(err)
	}
	var bare strings.Builder
	for line := range strings.Lines(pem) {
		if !strings.HasPrefix(line, "---") {
			bare.WriteString(strings.TrimSpace(line))
		}
	}
	utf16File := []byte{0xff, 0xfe}
	for _, unit := range utf16.Encode([]rune(pem)) {
		utf16File = append(utf16File, byte(unit), byte(unit>>8))
	}
	der, ok := decodeBase64Lenient(bare.String())
	if !ok {
		t.Fatal("PEM body is not valid base64")
	}
	return map[string]string{
		"unchanged":                     pem,
		"byte order mark":               "\ufeff" + pem,
		"CRLF newlines":                 strings.ReplaceAll(pem, "\n", "\r\n"),
		"CR newlines":                   strings.ReplaceAll(pem, "\n", "\r"),
		"surrounding white space":       " \n\t" + pem + "\n \n",
		"indented, as in YAML":          "key: |\n  " + strings.ReplaceAll(pem, "\n", "\n  "),
		"one line":                      strings.ReplaceAll(pem, "\n", " "),
		"escaped newlines":              escaped,
		"doubly escaped newlines":       strings.ReplaceAll(pem, "\n", `\\n`),
		"in quotes":                     `"` + escaped + `"`,
		"from an environment file":      `DKIM_KEY="` + escaped + `"`,
		"slashes escaped, as PHP":       strings.ReplaceAll(escaped, "/", `\/`),
		"surrounding text":              "Bag Attributes: none\n" + pem + "test._domainkey IN TXT ( \"v=DKIM1\" )\n",
		"base64 without header":         bare.String(),
		"base64 of the PEM":             base64.StdEncoding.EncodeToString([]byte(pem)),
		"URL-safe base64":               base64.RawURLEncoding.EncodeToString(der),
		"a JSON string":                 `"` + escaped + `"`,
		"a JSON document":               string(document),
		"a Kubernetes secret":           `{"kind":"Secret","data":{"tls.key":"` + base64.StdEncoding.EncodeToString([]byte(pem)) + `"}}`,
		"a binary file":                 KeyFileToText(der),
		"a UTF-16 file from PowerShell": KeyFileToText(utf16File),
		"a plain text file":             KeyFileToText([]byte(pem)),
	}
}

func TestParsePrivateAcceptsWrappedPEM(t *testing.T) {
	for _, name := range []string{"test-openssl-pkcs1.private", "test-opendkim-genkey.private", "test-openssl-ed25519.private"} {
		pem := readKeyToolTestdata(t, name)
		want, err := ParsePrivate(pem)
		if err != nil {
			t.Fatal(err)
		}
		for variant, text := range mangledPEMVariants(t, pem) {
			if got, err := ParsePrivate(text); err != nil || got.Payload() != want.Payload() {
				t.Errorf("%s, %s: ParsePrivate error = %v, want nil and the original key", name, variant, err)
			}
		}
	}
}

func TestParsePublicAcceptsWrappedPEM(t *testing.T) {
	for _, name := range []string{"test-openssl-pkcs1.public", "test-openssl-ed25519.public"} {
		pem := readKeyToolTestdata(t, name)
		want, err := ParsePublic(pem)
		if err != nil {
			t.Fatal(err)
		}
		texts := mangledPEMVariants(t, pem)
		delete(texts, "a Kubernetes secret") // tls.key is a private key
		for variant, text := range texts {
			if got, err := ParsePublic(text); err != nil || got.Payload() != want.Payload() {
				t.Errorf("%s, %s: ParsePublic error = %v, want nil and the original key", name, variant, err)
			}
		}
	}
}

func TestParsePrivateAcceptsEd25519SignerFormats(t *testing.T) {
	want := mustGenerate(t, Ed25519)
	seedAndPublic := append(append([]byte{}, want.private().ed.Seed()...), want.public.ed...)
	for name, text := range map[string]string{
		"seed as delivered to signers":    want.SeedBase64(),
		"seed and public key from rspamd": base64.StdEncoding.EncodeToString(seedAndPublic),
		"seed with a newline":             want.SeedBase64() + "\r\n",
		"a document for signers":          `{"data":{"selectors":[{"key":` + jsonString(want.SeedBase64()) + `,"pubkey":` + jsonString(mustGenerate(t, Ed25519).SeedBase64()) + `}],"key":` + jsonString(string(want.PKCS8())) + `}}`,
	} {
		got, err := ParsePrivate(text)
		if err != nil || got.Payload() != want.Payload() {
			t.Errorf("%s: ParsePrivate error = %v, want nil and the original key", name, err)
		}
	}
	seedAndPublic[40] ^= 1
	if _, err := ParsePrivate(base64.StdEncoding.EncodeToString(seedAndPublic)); err == nil || !strings.Contains(err.Error(), "do not match") {
		t.Errorf("ParsePrivate(seed with the wrong public key) = %v, want a mismatch error", err)
	}
}

func jsonString(text string) string {
	out, _ := json.Marshal(text)
	return string(out)
}

func TestParseErrorsNameFormatAndRemedy(t *testing.T) {
	rsa := readKeyToolTestdata(t, "test-openssl-pkcs1.private")
	ed := readKeyToolTestdata(t, "test-openssl-ed25519.private")
	bothKeys := `{"a":{"key":` + jsonString(rsa) + `},"b":{"key":` + jsonString(ed) + `}}`
	for name, tt := range map[string]struct{ text, private, public string }{
		"a certificate":                {readKeyToolTestdata(t, "test-refused-certificate.pem"), "input is a certificate", "openssl x509 -pubkey"},
		"a certificate request":        {readKeyToolTestdata(t, "test-refused-request.pem"), "input is a certificate request", "input is a certificate request"},
		"an encrypted key":             {readKeyToolTestdata(t, "test-refused-encrypted.pem"), "decrypt it first", "input is a private key"},
		"an encrypted PKCS #1 key":     {readKeyToolTestdata(t, "test-refused-encrypted-pkcs1.pem"), "decrypt it first", "input is a private key"},
		"an EC key":                    {readKeyToolTestdata(t, "test-refused-ec.pem"), "input is an EC key", "input is a private key"},
		"an SSH key":                   {readKeyToolTestdata(t, "test-refused-ssh"), "input is an SSH key", "input is a private key"},
		"an SSH public key":            {readKeyToolTestdata(t, "test-refused-ssh.pub"), "input is an SSH key", "input is an SSH key"},
		"a PKCS #12 file":              {readKeyToolTestdata(t, "test-refused-pkcs12.base64"), "openssl pkcs12", "openssl pkcs12"},
		"BIND's ECDSA key":             {readKeyToolTestdata(t, "test-refused-bind-ecdsa.private"), `algorithm "13"`, "input is a private key"},
		"BIND's ECDSA record":          {readKeyToolTestdata(t, "test-refused-bind-ecdsa.key"), "input is a DNS record", `algorithm "13"`},
		"a public key":                 {readKeyToolTestdata(t, "test-openssl-pkcs1.public"), "input is a public key", ""},
		"a DNS record":                 {readKeyToolTestdata(t, "test-opendkim-genkey.txt"), "input is a DNS record", ""},
		"a private key":                {ed, "", "input is a private key"},
		"a private key in bare base64": {strings.Split(ed, "\n")[1], "", "input is a private key"},
		"a truncated key":              {rsa[:800], "has no -----END", "has no -----END"},
		"a truncated header":           {"-----BEGIN RSA PRIV", "line is truncated", "line is truncated"},
		"a damaged key":                {strings.Replace(rsa, "M", "!", 1), "is damaged", "input is a private key"},
		"two keys":                     {rsa + ed, "2 private keys", "input is a private key"},
		"two keys in a document":       {bothKeys, "several keys", "has no key of the requested kind"},
		"a JSON Web Key":               {`{"kty":"OKP","crv":"Ed25519","d":"AA"}`, "JSON Web Key", "JSON Web Key"},
		"a document without a key":     {`{"errors":[]}`, "has no key of the requested kind", "has no key of the requested kind"},
		"a truncated document":         {`{"data":`, "is not valid", "is not valid"},
		"a bad key in a document":      {`{"data":{"key":"AAAA"}}`, "member data.key: input is 3 base64-encoded bytes", "has no key of the requested kind"},
		"plain text":                   {"hello, world", "no private key found", "not a TXT record value"},
		"blank":                        {" \r\n", "input is empty", "input is empty"},
		"an unterminated quote":        {`"v=DKIM1; p=AAAA`, "input is a DNS record", "unterminated quote"},
		"two records":                  {"\"v=DKIM1; p=AA\"\n\"v=DKIM1; p=BB\"", "input is a DNS record", "several records"},
		"too long":                     {strings.Repeat("A", maxKeyTextSize+1), "at most 16384", "at most 16384"},
		"deeply nested":                {nestInJSON("x", 5), "nested too deeply", "has no key of the requested kind"},
	} {
		_, private := ParsePrivate(tt.text)
		_, public := ParsePublic(tt.text)
		for _, got := range []struct {
			parser, want string
			err          error
		}{{"private", tt.private, private}, {"public", tt.public, public}} {
			switch {
			case got.want == "" && got.err != nil:
				t.Errorf("parsing %s as a %s key = %v, want nil", name, got.parser, got.err)
			case got.want != "" && (got.err == nil || !strings.Contains(got.err.Error(), got.want)):
				t.Errorf("parsing %s as a %s key = %v, want an error containing %q", name, got.parser, got.err, got.want)
			}
		}
	}
}

// nestInJSON wraps text in the given number of JSON documents, each a string member of the next.
func nestInJSON(text string, times int) string {
	for range times {
		text = `{"private_key":` + jsonString(text) + `}`
	}
	return text
}

// A client that may import keys can send many documents at once, so each must be cheap to reject.
func TestDeeplyNestedJSONUsesLittleMemory(t *testing.T) {
	text := strings.Repeat("[", maxKeyTextSize/2) + strings.Repeat("]", maxKeyTextSize/2)
	for parser, parse := range map[string]func() error{
		"private": func() error { _, err := ParsePrivate(text); return err },
		"public":  func() error { _, err := ParsePublic(text); return err },
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := parse()
		runtime.ReadMemStats(&after)
		if err == nil || !strings.Contains(err.Error(), "more than 32 levels") {
			t.Errorf("parsing as a %s key = %v, want an error about more than 32 levels", parser, err)
		}
		if size := after.TotalAlloc - before.TotalAlloc; size > 10<<20 {
			t.Errorf("parsing as a %s key allocated %d MB, want at most 10", parser, size>>20)
		}
	}
}
