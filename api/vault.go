package api

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Mail servers read keys in the form of HashiCorp Vault's API, from a node (internal/apiserver/signing/vault.go) or from the agent beside them
// (internal/agent/endpoint.go). So rspamd, KumoMTA, Vault's own clients and scripts need no code of ours.

// VaultReply is Vault's envelope around a document. Clients fail if a member is missing.
type VaultReply[T any] struct {
	RequestID     string   `json:"request_id"`
	LeaseID       string   `json:"lease_id"`
	Renewable     bool     `json:"renewable"`
	LeaseDuration int      `json:"lease_duration"`
	Data          T        `json:"data"`
	WrapInfo      any      `json:"wrap_info"`
	Warnings      []string `json:"warnings"`
	Auth          any      `json:"auth"`
}

type (
	// Secret has the keys that sign now, in the form of Vault's KV version 1.
	VaultSigningReply VaultReply[SigningDocument]
	// KeySecret has the key of one selector, in the same form.
	VaultKeyReply VaultReply[KeyDocument]
)

// Versioned is a document in the form of KV version 2. It is inside the envelope.
type VaultVersioned struct {
	Data     any                  `json:"data"`
	Metadata VaultVersionMetadata `json:"metadata"`
}

// VersionMetadata says of which version a document is. Clients need each member.
type VaultVersionMetadata struct {
	CreatedTime    time.Time `json:"created_time"`
	CustomMetadata any       `json:"custom_metadata"`
	DeletionTime   string    `json:"deletion_time"`
	Destroyed      bool      `json:"destroyed"`
	Version        int       `json:"version"`
}

// VaultErrors is an error in Vault's form. An empty list says that there is nothing.
type VaultErrors struct {
	Errors []string `json:"errors" nullable:"false"`
}

// NewVersioned puts a document into the form of KV version 2. Keys are never changed, so each has one version.
func NewVaultVersioned(data any, created time.Time) VaultVersioned {
	return VaultVersioned{data, VaultVersionMetadata{CreatedTime: created.UTC().Truncate(time.Second), Version: 1}}
}

// NewVaultReply puts a document into the envelope.
func NewVaultReply(data any) VaultReply[any] {
	return VaultReply[any]{RequestID: newVaultRequestID(), Data: data}
}

// vaultEnvelope is a reply without its request ID and its document.
var vaultEnvelopeParts = sync.OnceValue(func() [3][]byte {
	text := mustMarshal(VaultReply[string]{RequestID: "ID", Data: "DATA"})
	prefix, rest, _ := bytes.Cut(text, []byte("ID"))
	middle, suffix, _ := bytes.Cut(rest, []byte(`"DATA"`))
	return [3][]byte{prefix, middle, append(suffix, '\n')}
})

// WriteVault sends a document in the envelope. The document is JSON already: to write private keys as JSON takes most of the time of
// a reply, so callers do it once, and keep the text.
func WriteVaultReply(w http.ResponseWriter, data []byte) {
	parts := vaultEnvelopeParts()
	writeJSON(w, http.StatusOK, slices.Concat(parts[0], []byte(newVaultRequestID()), parts[1], data, parts[2]))
}

// WriteVaultErrors refuses a request in Vault's form.
func WriteVaultErrors(w http.ResponseWriter, status int, errs ...string) {
	writeJSON(w, status, append(mustMarshal(VaultErrors{append([]string{}, errs...)}), '\n'))
}

// WriteVaultMount says which version of KV a path has. Vault's own clients ask that first.
func WriteVaultMount(w http.ResponseWriter, path string) {
	const maxEchoedLen = 100 // that is repeated
	mount, _, _ := strings.Cut(strings.Trim(path, "/"), "/")
	version, ok := map[string]string{"dkim": "1", "secret": "2"}[mount]
	if !ok {
		WriteVaultErrors(w, http.StatusForbidden, "preflight capability check returned 403, please ensure client's policies grant access to path \""+
			strings.ToValidUTF8(mount[:min(len(mount), maxEchoedLen)], "")+"/\"")
		return
	}
	WriteVaultReply(w, mustMarshal(map[string]any{"path": mount + "/", "type": "kv", "options": map[string]string{"version": version}}))
}

func mustMarshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // texts and numbers can always be encoded
	}
	return text
}

func writeJSON(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // the client may be gone; there is nobody else to tell
}

// vaultRequestID identifies a reply, in the form that Vault's have: a random UUID (RFC 9562 section 5.4).
func newVaultRequestID() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	x := hex.EncodeToString(b[:])
	return x[:8] + "-" + x[8:12] + "-" + x[12:16] + "-" + x[16:20] + "-" + x[20:]
}
