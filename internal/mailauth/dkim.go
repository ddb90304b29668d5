package mailauth

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
)

// A DKIMRecord is a DKIM key record (RFC 6376, section 3.6.1).
type DKIMRecord struct {
	KeyType string // the k= tag, or "rsa" if there is none
	Key     []byte // the decoded p= tag; empty if the key is revoked
	Testing bool   // t= has the flag y, so receivers treat signed mail as unsigned

	hashes, services string // the h= and s= tags
}

// ParseDKIM parses the concatenated strings of a TXT record. It does not examine the key itself.
// Errors do not quote the key, because it may be a private key pasted by mistake.
//
// go-msgauth does not export its parser for key records.
func ParseDKIM(text string) (DKIMRecord, error) {
	r := DKIMRecord{KeyType: "rsa", hashes: "sha256", services: "*"}
	seen := map[string]bool{}
	for i, tag := range splitTags(text) {
		if tag.Name == "" || strings.ContainsAny(tag.Name, `"'\`) { // pasted with its quotation marks
			return DKIMRecord{}, fmt.Errorf("part %d is not tag=value", i+1)
		}
		if seen[tag.Name] {
			return DKIMRecord{}, fmt.Errorf("duplicate tag %.60s=", tag.Name)
		}
		seen[tag.Name] = true
		switch tag.Name {
		case "v":
			if i != 0 {
				return DKIMRecord{}, errors.New("v= must be the first tag")
			}
			if tag.Value != "DKIM1" {
				return DKIMRecord{}, fmt.Errorf("v=%.60s, want DKIM1", tag.Value)
			}
		case "k":
			r.KeyType = tag.Value
		case "h":
			r.hashes = tag.Value
		case "s":
			r.services = tag.Value
		case "t":
			r.Testing = listContains(tag.Value, "y")
		}
	}
	encoded, ok := DKIMKeyTag(text)
	if !ok {
		return DKIMRecord{}, errors.New("no p= tag")
	}
	var err error
	if r.Key, err = base64.StdEncoding.Strict().DecodeString(encoded); err != nil {
		return DKIMRecord{}, fmt.Errorf("p= is not base64: %w", err)
	}
	return r, nil
}

// CheckUsable returns an error if the tags of r keep receivers from verifying mail with its key.
func (r DKIMRecord) CheckUsable() error {
	switch {
	case !listContains(r.hashes, "sha256"):
		return fmt.Errorf("h=%.60s does not allow sha256", r.hashes)
	case !listContains(r.services, "email") && !listContains(r.services, "*"):
		return fmt.Errorf("s=%.60s is not for email", r.services)
	case r.KeyType != "rsa" && r.KeyType != "ed25519":
		return fmt.Errorf("k=%.60s, want rsa or ed25519", r.KeyType)
	}
	return nil
}

// DKIMKeyTag returns the p= tag of a key record without white space, and reports whether there is
// one. The record may be malformed; only [ParseDKIM] tells whether receivers can read it.
func DKIMKeyTag(text string) (key string, ok bool) {
	isSpace := func(r rune) bool { return r <= ' ' && strings.ContainsRune(whiteSpace, r) }
	for _, tag := range splitTags(text) {
		if tag.Name != "p" {
			continue
		}
		if !strings.ContainsAny(tag.Value, whiteSpace) { // as is usual, and far quicker to test
			return tag.Value, true
		}
		return strings.Join(strings.FieldsFunc(tag.Value, isSpace), ""), true
	}
	return "", false
}

// listContains reports whether a colon-separated tag value contains item.
func listContains(list, item string) bool {
	for part := range strings.SplitSeq(list, ":") {
		if strings.Trim(part, whiteSpace) == item {
			return true
		}
	}
	return false
}
