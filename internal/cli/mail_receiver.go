package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"authd/internal/mail/dkimdiag"
)

// formatResults lists the receiver's verdicts. It returns "" if there are none.
func formatResults(receiver dkimdiag.Receiver) string {
	if len(receiver.Results) == 0 {
		return ""
	}
	lines := []string{strings.TrimSpace("The receiver "+receiver.Name) + " noted:"}
	for _, method := range []string{"dkim", "spf", "dmarc"} {
		n := len(lines)
		for _, r := range receiver.Results {
			if r.Method != method {
				continue
			}
			line := method + "=" + r.Value
			if r.Domain != "" {
				line += " for " + r.Domain
			}
			if r.Selector != "" {
				line += ", key " + r.Selector
			}
			if r.Comment != "" {
				line += " (" + r.Comment + ")"
			}
			lines = append(lines, line)
		}
		if len(lines) == n {
			lines = append(lines, "no result for "+strings.ToUpper(method))
		}
	}
	return strings.Join(lines, "\n  ")
}

// A signatureState is authd's own verdict on the signature of a message.
type signatureState int

const (
	signatureUnchecked signatureState = iota // as when the body is missing
	signatureValid
	signatureBroken   // it does not match the key
	signatureLacksKey // authd cannot find its key
	signatureExpired  // its x= tag is in the past
)

// compareDKIM explains the receiver's DKIM results, and returns an error if it did not accept one of
// authd's signatures. Those are made by the keys in ours, which is indexed by DNS name, or by the
// pool's cosigning domain.
func (r *mailReport) compareDKIM(m *dkimdiag.Message, ours map[string]string, own signatureState) (string, error) {
	isOurs := func(s dkimdiag.Signature) bool {
		_, ok := ours[s.KeyName()]
		return ok || s.Domain == r.cosigningDomain
	}
	isForeign := func(s dkimdiag.Signature) bool { return !isOurs(s) }
	isEd25519 := func(s dkimdiag.Signature) bool { return s.IsEd25519 }
	hasPassed := map[string]bool{} // by the domain of our signature
	for _, result := range m.Receiver.Results {
		for _, s := range m.SignaturesOf(result) {
			if result.Value == "pass" && isOurs(s) {
				hasPassed[s.Domain] = true
			}
		}
	}
	var lines []string
	var err error
	for _, result := range m.Receiver.Results {
		if result.Method != "dkim" || result.Value == "pass" {
			continue
		}
		signatures := m.SignaturesOf(result)
		i := slices.IndexFunc(signatures, isOurs)
		// Anyone can add a signature with our selector, so none excuses a result that names our RSA key.
		isNamedRSA := func(s dkimdiag.Signature) bool {
			return isOurs(s) && !s.IsEd25519 && s.Selector == result.Selector
		}
		isExcusable := i >= 0 && hasPassed[signatures[i].Domain] && !slices.ContainsFunc(signatures, isNamedRSA)
		switch {
		case i < 0 && (result.Domain == "" || len(ours) == 0):
		case i < 0:
			lines = append(lines, fmt.Sprintf("The result dkim=%s for %s is not about a signature that authd knows.",
				result.Value, result.Domain))
		case isExcusable && slices.ContainsFunc(signatures, isEd25519):
			lines = append(lines, "Many receivers cannot verify Ed25519. That does no harm, because RSA passed.")
		case isExcusable && slices.ContainsFunc(signatures, isForeign):
			lines = append(lines, "One signature passed and another did not. "+
				"The receiver does not say which is authd's.")
		case signatures[i].Domain != r.Domain.Name:
			err = cmp.Or(err, errors.New("the receiver did not accept the pool's second DKIM signature"))
			lines = append(lines, "The pool's second signature did not pass.")
		default:
			err = fmt.Errorf("the receiver did not accept the DKIM signature of %s", r.Domain.Name)
			if own == signatureValid { // otherwise authd's own verdict says all that is known
				lines = append(lines, explainFailure(result, signatures[i]))
			}
		}
	}
	isPass := func(result dkimdiag.Result) bool { return result.Method == "dkim" && result.Value == "pass" }
	switch passed := hasPassed[r.Domain.Name]; {
	case len(m.Receiver.Results) == 0:
		return "The message has no verdicts of a receiver. To see them, check the copy that arrived.", nil
	case passed && own == signatureBroken:
		lines = append(lines, "The signature passed at the receiver, so the message has probably changed since, as "+
			"when it was saved. Download the original, and check that.")
	case passed && own == signatureLacksKey:
		lines = append(lines, "The receiver found the key when the message arrived. "+
			"That does not show that it is in DNS now.")
	case len(hasPassed) == 0 && slices.ContainsFunc(m.Receiver.Results, isPass):
		lines = append(lines, "The result dkim=pass is not about a signature that authd knows.")
	}
	return strings.Join(slices.Compact(lines), "\n"), err
}

// explainFailure says why a receiver may not have accepted s, a valid signature of authd.
func explainFailure(result dkimdiag.Result, s dkimdiag.Signature) string {
	const disagreement = "The signature is valid now, but the receiver did not accept it. "
	switch {
	case s.IsEd25519:
		return disagreement + "Many receivers cannot verify Ed25519, so the domain needs an RSA signature too."
	case result.Value == "none", strings.Contains(strings.ToLower(result.Comment), "body hash"):
		return disagreement + "It saw another text than this file has."
	case result.Value == "policy":
		return disagreement + "Its own rules forbid the signature, as they may for a short key."
	}
	return disagreement + "If you keep a query log, it shows what the receiver was told."
}

// compareDMARC explains a failure of DMARC that the receiver noted, and returns an error for it.
func compareDMARC(m *dkimdiag.Message, hasDKIMFault bool) (string, error) {
	errFailed := errors.New("the message did not pass DMARC")
	switch {
	case m.Receiver.Verdict("dmarc") != "fail":
		return "", nil
	case hasDKIMFault:
		return "", errFailed
	}
	return "DMARC failed, so the receiver did not count the signature for the domain in From. " +
		"If the customer's policy has adkim=s, the two names must be equal.", errFailed
}
