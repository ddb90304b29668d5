package api

import (
	"fmt"
	"io"
	"log/slog"
)

// PrivateText is a secret on its way: a private key or a token in the body of a
// request or of a reply. JSON carries it; printing and logging do not show it.
type SecretString string

// String shows nothing of it.
func (SecretString) String() string { return redacted }

// GoString is String.
func (SecretString) GoString() string { return redacted }

// Format is String, whatever the verb.
func (SecretString) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redacted) }

// LogValue is String.
func (SecretString) LogValue() slog.Value { return slog.StringValue(redacted) }

const redacted = "(private)"
