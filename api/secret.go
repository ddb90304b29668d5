package api

import (
	"fmt"
	"io"
	"log/slog"
)

// A SecretString is a private key or token in a request or response. It is encoded normally in
// JSON, but is redacted when printed or logged.
type SecretString string

// String returns a placeholder instead of the secret.
func (SecretString) String() string { return redactedPlaceholder }

// GoString returns a placeholder instead of the secret.
func (SecretString) GoString() string { return redactedPlaceholder }

// Format writes a placeholder instead of the secret, for every verb.
func (SecretString) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redactedPlaceholder) }

// LogValue returns a placeholder instead of the secret.
func (SecretString) LogValue() slog.Value { return slog.StringValue(redactedPlaceholder) }

const redactedPlaceholder = "(private)"
