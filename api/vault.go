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

// Mail servers fetch keys in the format of HashiCorp Vault's API, either from a node or from a
// local agent. That lets rspamd, KumoMTA, Vault's own clients and scripts work without code that is
// specific to authd.

// A VaultReply is the envelope of a Vault response. Some clients fail if a member is missing.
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

// A VaultSigningReply holds the current signing keys, in the format of Vault's KV version 1.
type VaultSigningReply VaultReply[SigningDocument]

// VaultVersioned is the data of a [VaultReply] in the format of Vault's KV version 2.
type VaultVersioned struct {
	Data     any                  `json:"data"`
	Metadata VaultVersionMetadata `json:"metadata"`
}

// VaultVersionMetadata is the metadata of a KV version 2 secret. Clients require every member.
type VaultVersionMetadata struct {
	CreatedTime    time.Time `json:"created_time"`
	CustomMetadata any       `json:"custom_metadata"`
	DeletionTime   string    `json:"deletion_time"`
	Destroyed      bool      `json:"destroyed"`
	Version        int       `json:"version"`
}

// VaultErrors is the body of an error response in Vault's format. An empty list means that the
// secret does not exist.
type VaultErrors struct {
	Errors []string `json:"errors" nullable:"false"`
}

// NewVaultVersioned wraps data in the format of KV version 2. Keys never change, so the version is
// always 1.
func NewVaultVersioned(data any, created time.Time) VaultVersioned {
	return VaultVersioned{data, VaultVersionMetadata{CreatedTime: created.UTC().Truncate(time.Second), Version: 1}}
}

// NewVaultReply wraps data in Vault's envelope, with a new request ID.
func NewVaultReply(data any) VaultReply[any] {
	return VaultReply[any]{RequestID: newVaultRequestID(), Data: data}
}

// vaultEnvelopeParts returns the encoded envelope in three parts: before the request ID, between
// the ID and the data, and after the data.
var vaultEnvelopeParts = sync.OnceValue(func() [3][]byte {
	text := mustMarshal(VaultReply[string]{RequestID: "ID", Data: "DATA"})
	prefix, rest, _ := bytes.Cut(text, []byte("ID"))
	middle, suffix, _ := bytes.Cut(rest, []byte(`"DATA"`))
	return [3][]byte{prefix, middle, append(suffix, '\n')}
})

// WriteVaultReply writes data, which must be encoded JSON, in Vault's envelope. Encoding private
// keys takes most of the time of a response, so callers encode them once and cache the result.
func WriteVaultReply(w http.ResponseWriter, data []byte) {
	parts := vaultEnvelopeParts()
	writeJSON(w, http.StatusOK, slices.Concat(parts[0], []byte(newVaultRequestID()), parts[1], data, parts[2]))
}

// WriteVaultErrors writes an error response in Vault's format.
func WriteVaultErrors(w http.ResponseWriter, status int, errs ...string) {
	writeJSON(w, status, append(mustMarshal(VaultErrors{append([]string{}, errs...)}), '\n'))
}

// WriteVaultMount writes the description of the mount that contains path, including its KV version.
// Vault's own clients request it before they read a secret.
func WriteVaultMount(w http.ResponseWriter, path string) {
	const maxEchoedLen = 100 // bytes of the path that the error repeats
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
		panic(err) // callers pass only strings, numbers and containers of them
	}
	return text
}

func writeJSON(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // an error means that the client has disconnected
}

// newVaultRequestID returns a random UUID (RFC 9562, section 5.4), which is the format of Vault's
// request IDs.
func newVaultRequestID() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	x := hex.EncodeToString(b[:])
	return x[:8] + "-" + x[8:12] + "-" + x[12:16] + "-" + x[16:20] + "-" + x[20:]
}
