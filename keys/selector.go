package keys

import (
	"encoding/base32"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// selectorRandomLen is the number of random base32 characters in a unique selector. Their 30 bits
// prevent an attacker from guessing a standby's selector before it signs.
const selectorRandomLen = 6

var selectorBase32 = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// NewUniqueSelector returns a random selector that consists of the month of at as YYMM, a hyphen,
// and six base32 characters.
func NewUniqueSelector(random io.Reader, at time.Time) (string, error) {
	var bits [5]byte // 8 characters, of which 6 are used
	if _, err := io.ReadFull(random, bits[:]); err != nil {
		return "", fmt.Errorf("generating selector: %w", err)
	}
	return at.UTC().Format("0601") + "-" + selectorBase32.EncodeToString(bits[:])[:selectorRandomLen], nil
}

// parseSelectorMonth returns the month in a selector from [NewUniqueSelector], as the number of
// months since year 0. It reports false for other selectors.
func parseSelectorMonth(selector string) (months int, ok bool) {
	if len(selector) != 5+selectorRandomLen || selector[4] != '-' {
		return 0, false
	}
	for _, c := range []byte(selector[5:]) {
		if !(c >= 'a' && c <= 'z' || c >= '2' && c <= '7') {
			return 0, false
		}
	}
	month, err := time.Parse("0601", selector[:4])
	if err != nil {
		return 0, false
	}
	// time.Parse maps the years 69 to 99 to the 1900s, but all selectors are from the 2000s.
	return (2000+month.Year()%100)*12 + int(month.Month()) - 1, true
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
		return fmt.Errorf("selector %q has %d bytes, but the limit is %d", truncateForError(selector), len(selector), maxSelectorLen)
	}
	for label := range strings.SplitSeq(selector, ".") {
		if label == "" {
			return fmt.Errorf("selector %q has an empty label", selector)
		}
		for _, c := range []byte(label) {
			if !isLowerAlnum(c) && c != '-' && c != '_' {
				return fmt.Errorf("selector %q: %q is not a lower-case letter, digit, hyphen or underscore", selector, c)
			}
		}
		if !isLowerAlnum(label[0]) || !isLowerAlnum(label[len(label)-1]) {
			return fmt.Errorf("selector %q: %q must begin and end with a letter or digit (RFC 6376 section 3.1)", selector, label)
		}
	}
	return nil
}

func isLowerAlnum(c byte) bool { return c >= 'a' && c <= 'z' || c >= '0' && c <= '9' }

// selectorReservationMonths is the number of months after a generated selector's own month for
// which a ring remembers its removal. The ring rejects new keys with older selectors, so no
// selector is reused and [Ring.RemovedAtBySelector] stays small.
const selectorReservationMonths = 2

// selectorReservationExpired reports whether selector is a generated one that is more than
// [selectorReservationMonths] old at the given time.
func selectorReservationExpired(selector string, at int64) bool {
	month, ok := parseSelectorMonth(selector)
	now := time.Unix(at, 0).UTC()
	return ok && month+selectorReservationMonths < now.Year()*12+int(now.Month())-1
}
