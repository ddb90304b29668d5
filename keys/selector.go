package keys

import (
	"encoding/base32"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// selectorRandom is how many base32 characters follow the month: 30 random bits,
// so that nobody finds a standby's name by guessing before it signs.
const selectorRandomLen = 6

var selectorBase32 = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// MintSelector draws a selector: the month as YYMM, a hyphen and six random
// base32 characters.
func NewUniqueSelector(random io.Reader, at time.Time) (string, error) {
	var bits [5]byte // 8 characters, of which 6 are used
	if _, err := io.ReadFull(random, bits[:]); err != nil {
		return "", fmt.Errorf("minting selector: %w", err)
	}
	return at.UTC().Format("0601") + "-" + selectorBase32.EncodeToString(bits[:])[:selectorRandomLen], nil
}

// mintedMonth reads the month of a minted selector, counted from year 0.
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
	// time.Parse takes 69 to 99 for the last century; all of ours are of this one.
	return (2000+month.Year()%100)*12 + int(month.Month()) - 1, true
}

// CheckSelector refuses what cannot be a selector: labels joined by dots, each of which
// begins and ends with a letter or digit (RFC 6376 section 3.1, whose sub-domain is that
// of RFC 5321 section 4.1.2). Letters are lower-case. Within a label an underscore may
// stand where a hyphen may: selectors in use have it, and verifiers take it.
func CheckSelector(selector string) error {
	if selector == "" {
		return errors.New("no selector")
	}
	if len(selector) > maxSelectorLen {
		return fmt.Errorf("selector %q has %d bytes, at most %d", truncateForError(selector), len(selector), maxSelectorLen)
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

// reservedFor is how many months a ring remembers a removed selector. A minted selector contains its
// month, and a ring refuses older ones. So no selector comes back, and the list stays short.
const selectorReservationMonths = 2

// forgotten says whether a selector is so old that the ring need not remember it: see reservedFor.
func reservationExpired(selector string, at int64) bool {
	month, ok := parseSelectorMonth(selector)
	now := time.Unix(at, 0).UTC()
	return ok && month+selectorReservationMonths < now.Year()*12+int(now.Month())-1
}
