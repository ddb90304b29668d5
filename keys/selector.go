package keys

import (
	"errors"
	"fmt"
	"strings"
)

// maxSelectorLen limits a selector to the length of one DNS label (RFC 1035, section 2.3.4), even
// if it contains dots (RFC 6376, section 3.1).
const maxSelectorLen = 63

// SlotLabel returns the label of slot 1, 2 or 3 in generated names: k1 to k3 for RSA, and ke1 to
// ke3 for Ed25519. It panics if slot is out of range.
func SlotLabel(a Algorithm, slot uint8) string {
	if a == Ed25519 {
		return [...]string{"ke1", "ke2", "ke3"}[slot-1]
	}
	return [...]string{"k1", "k2", "k3"}[slot-1]
}

// CheckSelector returns an error unless selector is a sequence of dot-separated labels, each of
// which begins and ends with a letter or digit (RFC 6376, section 3.1; RFC 5321, section 4.1.2).
// Letters must be lower case. An underscore is allowed wherever a hyphen is, because existing
// selectors use it and verifiers accept it.
func CheckSelector(selector string) error {
	if selector == "" {
		return errors.New("no selector")
	}
	if len(selector) > maxSelectorLen {
		return fmt.Errorf("selector %.60q has %d bytes, but the limit is %d", selector, len(selector), maxSelectorLen)
	}
	for label := range strings.SplitSeq(selector, ".") {
		if label == "" {
			return fmt.Errorf("selector %q has an empty label", selector)
		}
		for _, c := range []byte(label) {
			if !isLowerAlnum(c) && c != '-' && c != '_' {
				return fmt.Errorf("selector %q: %q is not a lower-case letter, digit, hyphen or underscore",
					selector, c)
			}
		}
		if !isLowerAlnum(label[0]) || !isLowerAlnum(label[len(label)-1]) {
			return fmt.Errorf("selector %q: %q must begin and end with a letter or digit (RFC 6376 section 3.1)",
				selector, label)
		}
	}
	return nil
}

func isLowerAlnum(c byte) bool { return (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') }
