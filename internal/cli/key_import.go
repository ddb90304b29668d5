package cli

import (
	"fmt"
	"io"
	"os"

	"authd/api"
	"authd/keys"
)

// maxKeyFileSize limits the size of a key file. A 4096-bit key in PEM needs 3.3 KiB, and a JSON
// document that contains it three times needs 10 KiB.
const maxKeyFileSize = 16 << 10

type keyImportCmd struct {
	Domain   string `arg:"" help:"Domain or its ID."`
	File     string `arg:"" help:"File with the key, in its original format; - for standard input."`
	Public   bool   `help:"The file has a public key: its DNS record, its p= value, or PEM. The private key signs elsewhere."`
	Selector string `help:"The selector, in delegated mode (default: a new one; --public needs it). In mode cname: that of a mail vendor's public key."`
	Reason   string `help:"Why, for the audit."`
}

func (keyImportCmd) Help() string {
	return `The key becomes the standby, in place of the present one. It signs after the next rotation, when all
receivers can see it. It must be RSA with 2048 to 4096 bits, or Ed25519, and not encrypted. Weak keys, and
keys that another tenant has, are refused. Only an admin can import a private key. Mail vendors, and tokens
that are limited to a tenant or to pools, never get it.

The file may come from openssl, opendkim-genkey, rspamadm or BIND. It may also be base64 without a header, as
cloud consoles show it, or a JSON document from authd key fetch.

With --public, the file has a public key whose private key signs elsewhere. authd publishes it, and does not
sign with it. In mode cname it takes one of the three selectors, and you rotate by hand until it is revoked.
If a mail vendor chose the selector, give it with --selector. Then the key is served through *._domainkey,
which the pool must ask for (authd pool set --wildcard).

    authd key import send.customer.example old-provider.pem --selector s1
    authd key import customer.example elsewhere.txt --public --reason "helpdesk signs by itself"
`
}

func (c *keyImportCmd) Run(s *session) error {
	text, err := readKeyFile(c.File, s.Stdin)
	if err != nil {
		return err
	}
	body := api.ImportedKey{Selector: c.Selector, Reason: c.Reason}
	if c.Public {
		body.PublicKey = text
	} else {
		body.PrivateKey = api.SecretString(text)
	}
	d, err := s.api.ImportKey(s.Ctx, c.Domain, body)
	if err != nil {
		return err
	}
	return s.printTableOrJSON(d, func(w io.Writer) {
		printKeys(w, d.Keys)
		if d.NotRotatingReason != "" {
			fmt.Fprintf(w, "\nKeys do not rotate by schedule: %s.\n", d.NotRotatingReason)
		}
	})
}

// readKeyFile reads a key file, or stdin if path is "-". It does not parse the key, because the
// server detects the format.
func readKeyFile(path string, stdin io.Reader) (string, error) {
	source := stdin
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return "", fmt.Errorf("reading key: %w", err)
		}
		defer f.Close()
		source = f
	}
	data, err := io.ReadAll(io.LimitReader(source, maxKeyFileSize+1))
	if err != nil {
		return "", fmt.Errorf("reading key from %s: %w", path, err)
	}
	text := keys.KeyFileToText(data)
	if len(data) > maxKeyFileSize || len(text) > maxKeyFileSize {
		return "", fmt.Errorf("reading key from %s: more than %d bytes: that is not a key", path, maxKeyFileSize)
	}
	return text, nil
}
