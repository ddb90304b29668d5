package keys

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"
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
	read := func(name string) string { return readKeyToolTestdata(t, name) }
	rspamdKey, rspamdRecord, _ := strings.Cut(read("test-rspamadm-ed25519.stdout"), "\n")
	for name, tt := range map[string]struct{ private, public string }{
		"opendkim-genkey":   {read("test-opendkim-genkey.private"), read("test-opendkim-genkey.txt")},
		"openssl, RSA":      {read("test-openssl-pkcs1.private"), read("test-openssl-pkcs1.public")},
		"openssl, Ed25519":  {read("test-openssl-ed25519.private"), read("test-openssl-ed25519.public")},
		"rspamadm, RSA":     {read("test-rspamadm-rsa.stdout"), read("test-rspamadm-rsa.stdout")},
		"rspamadm, Ed25519": {rspamdKey, rspamdRecord},
	} {
		p, err := ParsePrivate(tt.private)
		if err != nil {
			t.Errorf("ParsePrivate(%s) = %v, want nil", name, err)
			continue
		}
		if err := p.SelfTest(); err != nil {
			t.Errorf("%s: SelfTest() = %v, want nil", name, err)
		}
		_, got, _ := strings.Cut(p.Payload(), "p=")
		want := strings.Join(strings.Fields(strings.ReplaceAll(tt.public, `"`, "")), "")
		if got == "" || !strings.Contains(want, got) {
			t.Errorf("ParsePrivate(%s) has the public key %s, want the one in %s", name, got, tt.public)
		}
	}
}

func TestParsePrivateAcceptsPEMAndBase64(t *testing.T) {
	for _, name := range []string{"test-openssl-pkcs1.private",
		"test-opendkim-genkey.private", "test-openssl-ed25519.private"} {
		pem := readKeyToolTestdata(t, name)
		want, err := ParsePrivate(pem)
		if err != nil {
			t.Fatal(err)
		}
		body := strings.Split(pem, "-----")[2]
		for variant, text := range map[string]string{
			"CRLF newlines":           strings.ReplaceAll(pem, "\n", "\r\n"),
			"surrounding white space": " \n\t" + pem + "\n \n",
			"surrounding text":        "Bag Attributes: none\n" + pem + "The end\n",
			"with a certificate":      readKeyToolTestdata(t, "test-refused-certificate.pem") + pem,
			"base64":                  body,
			"base64 on one line":      strings.ReplaceAll(body, "\n", ""),
		} {
			if got, err := ParsePrivate(text); err != nil || got.Payload() != want.Payload() {
				t.Errorf("%s, %s: ParsePrivate error = %v, want nil and the original key", name, variant, err)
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
	} {
		got, err := ParsePrivate(text)
		if err != nil || got.Payload() != want.Payload() {
			t.Errorf("%s: ParsePrivate error = %v, want nil and the original key", name, err)
		}
	}
	seedAndPublic[40] ^= 1
	if _, err := ParsePrivate(base64.StdEncoding.EncodeToString(seedAndPublic)); err == nil ||
		!strings.Contains(err.Error(), "do not match") {
		t.Errorf("ParsePrivate(seed with the wrong public key) = %v, want a mismatch error", err)
	}
}

func TestParsePrivateErrorsNameFormats(t *testing.T) {
	rsa := readKeyToolTestdata(t, "test-openssl-pkcs1.private")
	ed := readKeyToolTestdata(t, "test-openssl-ed25519.private")
	for name, tt := range map[string]struct{ text, want string }{
		"a certificate":             {readKeyToolTestdata(t, "test-refused-certificate.pem"), "CERTIFICATE"},
		"a certificate request":     {readKeyToolTestdata(t, "test-refused-request.pem"), "CERTIFICATE REQUEST"},
		"an EC key":                 {readKeyToolTestdata(t, "test-refused-ec.pem"), "EC PRIVATE KEY"},
		"an SSH key":                {readKeyToolTestdata(t, "test-refused-ssh"), "OPENSSH"},
		"an SSH public key":         {readKeyToolTestdata(t, "test-refused-ssh.pub"), "unknown format"},
		"a PKCS #12 file":           {readKeyToolTestdata(t, "test-refused-pkcs12.base64"), "not a key"},
		"a public key":              {readKeyToolTestdata(t, "test-openssl-pkcs1.public"), "PUBLIC KEY"},
		"a DNS record":              {readKeyToolTestdata(t, "test-opendkim-genkey.txt"), "unknown format"},
		"a DNSSEC key":              {"Private-key-format: v1.3\nAlgorithm: 15 (ED25519)\n", "unknown format"},
		"a truncated key":           {rsa[:800], "damaged"},
		"escaped newlines":          {strings.ReplaceAll(rsa, "\n", `\n`), "damaged"},
		"a damaged key and another": {strings.Replace(rsa, "M", "!", 1) + ed, "damaged"},
		"blank":                     {" \r\n", "empty"},
	} {
		_, err := ParsePrivate(tt.text)
		if err == nil || !strings.Contains(err.Error(), tt.want) || !strings.Contains(err.Error(), "PEM or base64") {
			t.Errorf("ParsePrivate(%s) = %v, want an error with %q and the accepted formats", name, err, tt.want)
		}
	}
	for _, name := range []string{"test-refused-encrypted.pem", "test-refused-encrypted-pkcs1.pem"} {
		_, err := ParsePrivate(readKeyToolTestdata(t, name))
		if err == nil || !strings.Contains(err.Error(), "decrypt it first") {
			t.Errorf("ParsePrivate(%s) = %v, want advice to decrypt it", name, err)
		}
	}
}
