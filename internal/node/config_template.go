package node

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"math"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"text/template"
)

// A ConfigTemplateData holds the values from which authd generates a node's configuration file.
type ConfigTemplateData struct {
	ID, DataDir, PIDFile               string
	DNS, API, Pages                    []string
	PlainHTTP                          bool // for the API and the pages
	PeerBind, Advertise                string
	KEK                                string
	KEKCommand                         []string // if set, KEK is ignored
	BufferedPairs                      int
	Members                            []BootstrapMember // empty for a node that joins later
	ClusterID, AdminTokenHash, Comment string
	Brand                              string
	VerificationDisabled               bool
	DemoDNS, DemoTenant                string // empty unless authd dev simulates customers' DNS
}

// PagesPortOffset is added to a node's API port to get the default port of its pages.
const PagesPortOffset = 10

// pagesListenAddrs returns the listen address of the pages for a node whose API is at api. It
// returns nil if the port would be out of range.
func pagesListenAddrs(api netip.AddrPort) []string {
	if api.Port() > math.MaxUint16-PagesPortOffset {
		return nil
	}
	return []string{netip.AddrPortFrom(api.Addr(), api.Port()+PagesPortOffset).String()}
}

// Render returns the file as TOML, with comments for the operator.
func (f ConfigTemplateData) Render() []byte {
	quote := func(s string) string { return strconv.Quote(s) }
	list := func(items []string) string {
		quoted := make([]string, len(items))
		for i, s := range items {
			quoted[i] = quote(s)
		}
		return "[" + strings.Join(quoted, ", ") + "]"
	}
	t := template.Must(template.New("node").Funcs(template.FuncMap{"q": quote, "list": list}).Parse(configTemplate))
	var b bytes.Buffer
	if err := t.Execute(&b, f); err != nil {
		panic(err) // a bug in configTemplate
	}
	return b.Bytes()
}

const configTemplate = `# {{.Comment}}
# Settings of this node only. Paths are relative to this file, and an
# unknown key is an error. deploy/authd.toml documents every key.

id       = {{q .ID}}
data_dir = {{q .DataDir}}
{{- if .PIDFile}}
pid_file = {{q .PIDFile}}
{{- end}}

[dns]
listen = {{list .DNS}}

[api]
listen    = {{list .API}}
{{- if .PlainHTTP}}
plain_http = true
{{- end}}
{{- if .Pages}}

[web]
listen    = {{list .Pages}}
{{- if .PlainHTTP}}
plain_http = true
{{- end}}
{{- end}}

[peer]
listen    = {{q .PeerBind}}
{{- if .Advertise}}
advertise = {{q .Advertise}}
{{- end}}
encrypted_ca_file = "authority.pem"

[keys]
{{- if .KEKCommand}}
kek_command = {{list .KEKCommand}}
{{- else}}
kek_file = {{q .KEK}}
{{- end}}
{{- if .BufferedPairs}}
pregenerated_keys = {{.BufferedPairs}}
{{- end}}
{{- if .Members}}

# Read only once, to bootstrap the cluster.
[bootstrap]
cluster_id       = {{q .ClusterID}}
admin_token_hash = {{q .AdminTokenHash}}
{{- if .Brand}}
brand_label      = {{q .Brand}}
{{- end}}
{{- if .VerificationDisabled}}
verification_disabled = true # all customers' records count as found: for authd dev only
{{- end}}
{{- if .DemoDNS}}
demo_dns         = {{q .DemoDNS}} # simulated DNS provider, checked for demo_tenant ("*" means all tenants)
demo_tenant      = {{q .DemoTenant}}
{{- end}}
members = [
{{- range .Members}}
  { id = {{q .ID}}, address = {{q .Address}} },
{{- end}}
]
{{- end}}
`

// CreateSecretFile writes a new file that only its owner can read. If the file exists, it returns
// an error that wraps [fs.ErrExist].
func CreateSecretFile(path string, content []byte) error {
	return createFile(path, content, 0o600)
}

// createFile writes and syncs a file that must not exist yet. The file gets exactly the given mode,
// regardless of the umask, and belongs to the owner of its directory.
func createFile(path string, content []byte, mode fs.FileMode) (err error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := errors.Join(f.Chmod(mode), copyOwner(path, filepath.Dir(path))); err != nil {
		return err
	}
	if _, err := f.Write(content); err != nil {
		return err
	}
	return f.Sync()
}

// replaceFile is like createFile, but atomically replaces any existing file, and keeps its owner.
func replaceFile(path string, content []byte, mode fs.FileMode) error {
	tmp := path + ".new"
	if err := os.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := createFile(tmp, content, mode); err != nil {
		return err
	}
	if err := copyOwner(tmp, path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.Rename(tmp, path); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// TokenHash returns the hex SHA-256 hash of a token's text, which is all that the cluster stores of
// it.
func TokenHash(text string) string {
	hash := sha256.Sum256([]byte(text))
	return hex.EncodeToString(hash[:])
}
