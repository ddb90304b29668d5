// Package vault writes responses in the format of HashiCorp Vault's API, for nodes and agents. That
// lets rspamd, KumoMTA and Vault's own clients fetch keys without code that is specific to authd.
package vault

import (
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"time"
	"uuid"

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

// WriteReply writes data as JSON, in Vault's envelope.
func WriteReply(w http.ResponseWriter, data any) {
	writeValue(w, http.StatusOK, api.VaultReply[any]{RequestID: uuid.New().String(), Data: data})
}

// WriteErrors writes an error response in Vault's format.
func WriteErrors(w http.ResponseWriter, status int, errs ...string) {
	writeValue(w, status, api.VaultErrors{Errors: append([]string{}, errs...)})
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
	WriteReply(w, map[string]any{"path": mount + "/", "type": "kv", "options": options})
}

func writeValue(w http.ResponseWriter, status int, v any) {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // callers pass only strings, numbers and containers of them
	}
	WriteJSON(w, status, append(text, '\n'))
}

// WriteJSON sends body as a JSON response. It sets Content-Length, because net/http would otherwise
// send a long body in chunks, each with its own TLS record and system call.
func WriteJSON(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // an error means that the client has disconnected
}
