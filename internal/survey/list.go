package survey

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"authd/keys"
	"authd/zone"
)

// maxKeyFile is more than any private key has, in bytes.
const maxKeyFile = 16 << 10

// KeyFiles are private keys: their files, by the payload of the record that has the public key.
type KeyFiles map[string]string

// ReadKeys finds the private keys in a directory and all below it. dir is its path.
func ReadKeys(files fs.FS, dir string) (KeyFiles, error) {
	found := KeyFiles{}
	err := fs.WalkDir(files, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		info, err := fs.Stat(files, path) // of the file behind a link
		if err != nil || !info.Mode().IsRegular() || info.Size() > maxKeyFile {
			return err
		}
		text, err := fs.ReadFile(files, path)
		if err != nil {
			return err
		}
		if key, err := keys.PublicHalf(string(text)); err == nil { // other files are there, too
			found[key.Payload()] = filepath.Join(dir, path)
		}
		return nil
	})
	if err == nil && len(found) == 0 {
		err = errors.New("there is no private key in PEM")
	}
	if err != nil {
		return nil, fmt.Errorf("reading the private keys in %s: %w", dir, err)
	}
	return found, nil
}

// List is the CSV file that "authd domain import" takes. LeftOut then says of each customer why the import can't take it.
func (r *Report) List(files KeyFiles) []byte {
	sharing := map[string]int{} // how many customers' CNAMEs point to a name
	for _, c := range r.All {
		for _, target := range c.targets {
			sharing[target]++
		}
	}
	rows := [][]string{{"tenant", "domain", "mode", "targets", "key_file", "selector"}}
	for i := range r.All {
		c := &r.All[i]
		if c.LeftOut = c.obstacle(files); c.LeftOut == "" {
			rows = append(rows, []string{c.Tenant, c.Domain, "cname", c.names(sharing), files[c.key], c.Selector})
		}
	}
	var text bytes.Buffer
	_ = csv.NewWriter(&text).WriteAll(rows) // a buffer takes everything
	return text.Bytes()
}

// obstacle is why the import can't take a customer.
func (c *Customer) obstacle(files KeyFiles) string {
	switch {
	case c.Record == Unknown:
		return "nobody answered for them: run this command again"
	case c.Record == None:
		return "receivers find no key"
	case c.TooShort:
		return "receivers refuse the key, because it has fewer than 1,024 bits"
	case c.algorithm != keys.RSA2048:
		return "the key is not an RSA key"
	case !isTenant(c.Tenant):
		return "the column tenant does not have 1 to 63 of a-z, 0-9 and hyphens"
	case files[c.key] == "":
		return "the private key is not in the directory"
	}
	return ""
}

// isTenant says whether a text can be the ID of a tenant.
func isTenant(id string) bool {
	n, err := zone.ParseHost(id + ".test")
	return err == nil && n.Label() == id && !strings.Contains(id, "_")
}

// names are the selectors with the targets of their CNAMEs. The next key needs a second selector. A target that customers share can't
// become one domain's, so it is left out.
func (c *Customer) names(sharing map[string]int) string {
	var list []string
	for i, selector := range c.selectors {
		if c.targets[i] != "" && sharing[c.targets[i]] == 1 {
			selector += "=" + c.targets[i]
		}
		list = append(list, selector)
	}
	if len(list) == 1 {
		list = append(list, c.selectors[0]+"-2")
	}
	return strings.Join(list, ";")
}
