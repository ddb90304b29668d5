package zone

import (
	"encoding/asn1"
	"errors"
	"fmt"
	"strings"

	"authd/mailauth"
)

// checkDKIMRecord returns an error if text is a third-party DKIM record whose key is truncated or
// damaged. Some control panels keep only the first 255 bytes of a TXT value, which makes all of
// that sender's mail fail verification. It does not assess the strength of the key.
func checkDKIMRecord(text string) error {
	if _, hasKey := mailauth.DKIMKeyTag(text); !hasKey && !strings.HasPrefix(text, "v=DKIM1") {
		return nil // not a key record; possibly a policy
	}
	r, err := mailauth.ParseDKIM(text)
	if err != nil {
		return fmt.Errorf("the DKIM record is truncated or damaged (%s): copy the whole record",
			escapeInput(err.Error()))
	}
	isDamaged := r.KeyType == "ed25519" && len(r.Key) != 32
	if r.KeyType == "rsa" {
		rest, err := asn1.Unmarshal(r.Key, new(asn1.RawValue))
		isDamaged = err != nil || len(rest) > 0
	}
	if isDamaged && len(r.Key) > 0 {
		return errors.New("the DKIM key in p= is truncated or damaged: copy the whole record")
	}
	return nil
}
