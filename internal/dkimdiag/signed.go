// Package dkimdiag reads a message that was sent with a DKIM signature, and says what broke the signature if it is not valid.
//
// It asks nobody: whoever has the message also says which records its keys have.
package dkimdiag

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/mail"
	"regexp"
	"slices"
	"strings"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
)

// Message is one that was sent. It tells whether its DKIM signatures are valid, and otherwise what broke them.
type Message struct {
	From string   // the address of its sender
	Keys []string // the names of the keys in its DKIM-Signature headers

	headers    []string // each with all of its lines
	body       []byte
	costly     bool
	signatures []signature
}

// signature is a DKIM-Signature header.
type signature struct {
	key  string // its name in DNS
	tags map[string]string
}

const (
	maxMessage = 16 << 20 // bytes
	// maxKeys is how many signatures of a message count.
	maxKeys = 16
	// maxInFront bounds what is searched for in front of a Subject, such as "[a list's name]".
	maxInFront = 100
)

// Codes of what is wrong with a message that has a signature.
const (
	CauseMessageChanged   = "message_changed"
	CauseSignatureInvalid = "signature_invalid"
)

var oneHeader = regexp.MustCompile(`(?m)^\S.*(?:\n[ \t].*)*`)

// ReadMessage reads a message, or its headers alone.
func ReadMessage(in io.Reader) (*Message, error) {
	raw, err := io.ReadAll(io.LimitReader(in, maxMessage+1))
	switch {
	case err != nil:
		return nil, err
	case len(raw) > maxMessage:
		return nil, fmt.Errorf("it has more than %d MiB: give its headers alone", maxMessage>>20)
	}
	raw = WithoutMark(raw)
	head := Head(raw)
	m := &Message{Keys: []string{}, headers: oneHeader.FindAllString(string(head), -1), body: raw[len(head):], costly: TooCostly(raw)}
	all := mail.Header{}
	for _, header := range m.headers {
		name, value := nameOf(header)
		all[name] = append(all[name], strings.Join(strings.Fields(value), " "))
		if name != "dkim-signature" {
			continue
		}
		s := signature{tags: map[string]string{}}
		for tag := range strings.SplitSeq(value, ";") { // RFC 6376 section 3.2
			name, value, _ := strings.Cut(tag, "=")
			s.tags[strings.TrimSpace(name)] = strings.Join(strings.Fields(value), "")
		}
		if s.tags["s"] != "" && s.tags["d"] != "" && len(m.Keys) < maxKeys {
			s.key = strings.ToLower(s.tags["s"] + "._domainkey." + s.tags["d"])
			m.Keys = append(m.Keys, s.key)
		}
		m.signatures = append(m.signatures, s)
	}
	m.From, err = From(all)
	return m, err
}

// nameOf cuts a header into its name, in small letters, and its value.
func nameOf(header string) (name, value string) {
	name, value, _ = strings.Cut(header, ":")
	return strings.ToLower(strings.TrimSpace(name)), value
}

// Check verifies the signatures with the TXT records of their keys, which it finds by name. One valid signature is enough. If there is none,
// wrong says what broke the first one. If wrong is nil too, nobody knows.
func (m *Message) Check(records map[string]string) (valid bool, explanation string, wrong *api.Cause) {
	if m.costly {
		return false, "The message has very long headers, very many, or thousands of empty lines. So authd did not verify its signatures.", nil
	}
	for i, s := range m.signatures {
		record, known := records[s.key]
		if !known {
			continue
		}
		err := m.verify(i, record)
		if err == nil {
			return true, "The signature with the key " + s.tags["s"] + " is valid: nobody has changed the message since.", nil
		}
		if wrong == nil {
			wrong = m.broken(i, record, err)
		}
	}
	if len(bytes.TrimSpace(m.body)) == 0 && wrong != nil && wrong.Code == CauseMessageChanged {
		return false, "authd has only the headers of the message. So it did not verify the signature.", nil
	}
	return false, "authd could not verify a signature of the message.", wrong
}

// verify checks one signature as receivers do.
func (m *Message) verify(i int, record string) error {
	found, err := dkim.VerifyWithOptions(io.MultiReader(strings.NewReader(strings.Join(m.headers, "\n")+"\n\n"), bytes.NewReader(m.body)), &dkim.VerifyOptions{
		LookupTXT: func(name string) ([]string, error) {
			if !strings.EqualFold(name, m.signatures[i].key) {
				return nil, errors.New("DNS was not asked for it")
			}
			return []string{record}, nil
		},
	})
	if err != nil {
		return err
	}
	return found[i].Err
}

// broken says why a signature is not valid. It takes back what mailing lists and scanners do to messages, until the signature is valid.
func (m *Message) broken(i int, record string, err error) *api.Cause {
	s := m.signatures[i]
	if dkim.IsPermFail(err) || dkim.IsTempFail(err) || s.tags["l"] != "" {
		return &api.Cause{
			Code: CauseSignatureInvalid, Who: "mail_admin", Do: "Check the configuration of the mail server that made this signature: docs/signing.md.",
			Message: fmt.Sprintf("Receivers cannot use the signature with the key %s: %s.", s.tags["s"], Reason(err)),
		}
	}
	before, changes := *m, []string(nil)
	switch end := signedLines(m.body, s.tags); {
	case end < 0:
		changes = []string{"its body is not the one that was signed"}
	default:
		before.body = m.body[:end]
		if added := bytes.TrimSpace(m.body[end:]); len(added) > 0 {
			first, _, _ := bytes.Cut(added, []byte("\n"))
			changes = []string{fmt.Sprintf("lines were added at the end of its body, from %q on", Clean(string(first)))}
		}
		if before.verify(i, record) != nil {
			changes = append(changes, before.changedHeader(i, record))
		}
	}
	return &api.Cause{
		Code: CauseMessageChanged, Who: "mail_admin",
		Message: fmt.Sprintf("The message was changed after it was signed with the key %s: %s.", s.tags["s"], strings.Join(changes, ", and ")),
		Do:      "Find out what changes mail on its way: a mailing list, a forwarder or a scanner. If it is yours, let the mail server sign after it.",
	}
}

// signedLines finds how much of a body was signed, if the rest was added behind it; -1: the body was changed otherwise. It goes through the lines
// as RFC 6376 section 3.4 says.
func signedLines(body []byte, tags map[string]string) int {
	want, err := base64.StdEncoding.DecodeString(tags["bh"])
	if err != nil {
		return -1
	}
	hash, empty, end := sha256.New(), 0, 0
	relaxed := strings.HasSuffix(tags["c"], "/relaxed")
	for line := range bytes.Lines(body) {
		end += len(line)
		line = bytes.TrimRight(line, "\r\n")
		if relaxed {
			line = bytes.TrimRight(blanks.ReplaceAll(line, []byte(" ")), " ")
		}
		if len(line) == 0 { // it counts only if another line follows
			empty++
			continue
		}
		hash.Write(append(bytes.Repeat([]byte("\r\n"), empty), line...))
		hash.Write([]byte("\r\n"))
		if empty = 0; bytes.Equal(hash.Sum(nil), want) {
			return end
		}
	}
	return -1
}

var blanks = regexp.MustCompile(`[ \t]+`)

// changedHeader says which signed header was changed.
func (m *Message) changedHeader(i int, record string) string {
	signed := strings.Split(strings.ToLower(m.signatures[i].tags["h"]), ":")
	for at, header := range m.headers {
		name, value := nameOf(header)
		if !slices.Contains(signed, name) || name == "dkim-signature" {
			continue
		}
		before := *m
		if before.headers = slices.Delete(slices.Clone(m.headers), at, at+1); before.verify(i, record) == nil {
			return "the header " + header[:len(name)] + " was added"
		}
		if name != "subject" {
			continue
		}
		before.headers = slices.Clone(m.headers)
		for end := range value[:min(len(value), maxInFront)] {
			if !strings.ContainsRune(" \t]:", rune(value[end])) {
				continue
			}
			before.headers[at] = "Subject: " + strings.TrimSpace(value[end+1:])
			if before.verify(i, record) == nil {
				return fmt.Sprintf("%q was put in front of its Subject", strings.TrimSpace(value[:end+1]))
			}
		}
	}
	return "a signed header is another one, or was signed with another private key. Signed are " + strings.Join(signed, ", ")
}
