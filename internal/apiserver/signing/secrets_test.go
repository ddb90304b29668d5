package signing

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/keys"
	"authd/keys/keystest"
)

// TestSecretsAreNeverPrintedOrLogged formats every type that holds a private key, a KEK or a token
// in every usual way. Only request and response bodies may reveal their secret, and only in JSON.
func TestSecretsAreNeverPrintedOrLogged(t *testing.T) {
	pair := keystest.Pair(0)
	kek := [32]byte{}
	_, _ = rand.Read(kek[:])
	file := filepath.Join(t.TempDir(), "kek")
	if err := os.WriteFile(file, []byte("1 "+base64.StdEncoding.EncodeToString(kek[:])+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	fileKEKs, err := keys.OpenKEKFile(file)
	if err != nil {
		t.Fatal(err)
	}
	join := cluster.JoinToken{Secret: [16]byte(kek[:16])}
	pem := api.SecretString(pair.PKCS8())
	secret := api.SecretString("authd_" + base64.RawURLEncoding.EncodeToString(kek[:]))
	for name, c := range map[string]struct {
		value  any
		inJSON bool
	}{
		"a pair":                {pair, false},
		"a pair by value":       {*pair, false},
		"pairs":                 {map[string]*keys.Pair{"k1": pair}, false},
		"a KEK store in memory": {keystest.NewKEKs(kek), false},
		"a KEK store of a file": {fileKEKs, false},
		"a join token":          {join, false},
		"join tokens":           {[]cluster.JoinToken{join}, false},
		"a secret":              {secret, true},
		"an import":             {api.ImportItem{ExistingKeys: []api.ExistingPrivateKey{{PrivateKey: pem}}}, true},
		"a signing document": {api.VaultSigningReply{
			Data: api.SigningDocument{PrivateKey: pem, Selectors: []api.SigningKey{{PrivateKey: pem}}},
		}, true},
		"a decrypted key": {decryptedKey{SigningKey: api.SigningKey{PrivateKey: pem}, PEM: pem}, true},
		"a token":         {api.CreatedToken{Secret: secret}, true},
		"an invitation":   {api.CreatedInvitation{JoinToken: api.SecretString(join.SecretText())}, true},
	} {
		var out bytes.Buffer
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%X", "%d"} {
			fmt.Fprintf(&out, verb+"\n", c.value)
		}
		slog.New(slog.NewTextHandler(&out, nil)).With("with", c.value).Info("it",
			"value", c.value, slog.Group("in", "value", c.value))
		fmt.Fprintln(&out, fmt.Errorf("with %v: %w", c.value, fmt.Errorf("about %s", c.value)))
		if text, err := json.Marshal(c.value); err != nil {
			t.Errorf("%s: json.Marshal: %v", name, err)
		} else if !c.inJSON {
			slog.New(slog.NewJSONHandler(&out, nil)).With("with", c.value).Info("it", "value", c.value)
			out.Write(text)
		} else if hasSecret := bytes.Contains(text, []byte("PRIVATE KEY")) ||
			bytes.Contains(text, []byte("authd_")) || bytes.Contains(text, []byte(join.SecretText())); !hasSecret {
			t.Errorf("%s: JSON = %.80s, want it to contain the secret", name, text)
		}
		for _, secret := range append(printedEncodings(pair.CompactPrivateKey()),
			append(printedEncodings(kek[:20]), string(pem[60:100]), string(secret[10:40]))...) {
			if strings.Contains(out.String(), secret) ||
				strings.Contains(strings.ToLower(out.String()), hex.EncodeToString([]byte(secret))) {
				t.Errorf("%s: output contains the secret as %.20q…", name, secret)
			}
		}
	}
}

// printedEncodings returns the strings that could appear in output that reveals b.
func printedEncodings(b []byte) []string {
	list := fmt.Sprint(b)
	return []string{
		string(b), hex.EncodeToString(b), strings.ToUpper(hex.EncodeToString(b)),
		new(big.Int).SetBytes(b).String(), list[1 : len(list)-1],
		base64.StdEncoding.EncodeToString(b)[:20], strings.Trim(fmt.Sprintf("%#v", b), "[]byte{}")[:40],
	}
}
