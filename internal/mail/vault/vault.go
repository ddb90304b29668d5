// Package vault writes responses in the format of HashiCorp Vault's API, for nodes and agents. That
// lets rspamd, KumoMTA and Vault's own clients fetch keys without code that is specific to authd.
package vault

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

	"authd/api"
)

// Versioned is the data of a [api.VaultReply] in the format of Vault's KV version 2.
type Versioned struct {
	Data     any             `json:"data"`
	Metadata VersionMetadata `json:"metadata"`
}

// VersionMetadata is the metadata of a KV version 2 secret. Clients require every member.
type VersionMetadata struct {
	CreatedTime    time.Time `json:"created_time"`
	CustomMetadata any       `json:"custom_metadata"`
	DeletionTime   string    `json:"deletion_time"`
	Destroyed      bool      `json:"destroyed"`
	Version        int       `json:"version"`
}

// NewVersioned wraps data in the format of KV version 2. Earlier versions are not kept, so the
// version is always 1.
func NewVersioned(data any, created time.Time) Versioned {
	return Versioned{data, VersionMetadata{CreatedTime: created.UTC().Truncate(time.Second), Version: 1}}
}

// envelopeParts returns the encoded envelope in three parts: before the request ID, between
// the ID and the data, and after the data.
var envelopeParts = sync.OnceValue(func() [3][]byte {
	text := mustMarshal(api.VaultReply[string]{RequestID: "ID", Data: "DATA"})
	prefix, rest, _ := bytes.Cut(text, []byte("ID"))
	middle, suffix, _ := bytes.Cut(rest, []byte(`"DATA"`))
	return [3][]byte{prefix, middle, append(suffix, '\n')}
})

// WriteReply writes data, which must be encoded JSON, in Vault's envelope. Encoding private
// keys takes most of the time of a response, so callers encode them once and cache the result.
func WriteReply(w http.ResponseWriter, data []byte) {
	parts := envelopeParts()
	WriteJSON(w, http.StatusOK, slices.Concat(parts[0], []byte(newRequestID()), parts[1], data, parts[2]))
}

// WriteErrors writes an error response in Vault's format.
func WriteErrors(w http.ResponseWriter, status int, errs ...string) {
	WriteJSON(w, status, append(mustMarshal(api.VaultErrors{Errors: append([]string{}, errs...)}), '\n'))
}

// WriteMount writes the description of the mount that contains path, including its KV version.
// Vault's own clients request it before they read a secret.
func WriteMount(w http.ResponseWriter, path string) {
	const maxEchoedLen = 100 // bytes of the path that the error repeats
	mount, _, _ := strings.Cut(strings.Trim(path, "/"), "/")
	version, ok := map[string]string{"dkim": "1", "secret": "2"}[mount]
	if !ok {
		WriteErrors(w, http.StatusForbidden,
			"preflight capability check returned 403, please ensure client's policies grant access to path \""+
				strings.ToValidUTF8(mount[:min(len(mount), maxEchoedLen)], "")+"/\"")
		return
	}
	options := map[string]string{"version": version}
	WriteReply(w, mustMarshal(map[string]any{"path": mount + "/", "type": "kv", "options": options}))
}

func mustMarshal(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // callers pass only strings, numbers and containers of them
	}
	return text
}

// WriteJSON sends body as a JSON response. It sets Content-Length, because net/http would otherwise
// send a long body in chunks, each with its own TLS record and system call.
func WriteJSON(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // an error means that the client has disconnected
}

// newRequestID returns a random UUID (RFC 9562, section 5.4), which is the format of Vault's
// request IDs.
func newRequestID() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	x := hex.EncodeToString(b[:])
	return x[:8] + "-" + x[8:12] + "-" + x[12:16] + "-" + x[16:20] + "-" + x[20:]
}
