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

// compareDKIM explains the DKIM results that the receiver noted in m, and returns an error if the
// receiver did not accept one of authd's signatures. A signature is authd's if its key is in ours,
// which is indexed by DNS name, or if it is the pool's second signature. own is authd's own verdict
// on the message.
func (r *mailReport) compareDKIM(m *dkimdiag.Message, ours map[string]string, own signatureState) (string, error) {
	isOurs := func(s dkimdiag.Signature) bool {
		_, ok := ours[s.KeyName()]
		return ok || r.isCosigningDomain(s.Domain)
	}
	isForeign := func(s dkimdiag.Signature) bool { return !isOurs(s) }
	isEd25519 := func(s dkimdiag.Signature) bool { return s.IsEd25519 }
	isOurRSA := func(s dkimdiag.Signature) bool { return isOurs(s) && !s.IsEd25519 }
	// Both maps are indexed by the domain of our signature.
	hasPassed := map[string]bool{}
	mayHaveFailedRSA := map[string]bool{}
	for _, result := range m.Receiver.Results {
		for _, s := range m.SignaturesOf(result) {
			if result.Value == "pass" && isOurs(s) {
				hasPassed[s.Domain] = true
			} else if isOurRSA(s) {
				mayHaveFailedRSA[s.Domain] = true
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
		// A result that may be about either algorithm counts for RSA.
		i := slices.IndexFunc(signatures, isOurRSA)
		if i < 0 {
			i = slices.IndexFunc(signatures, isOurs)
		}
		// Anyone can add a signature with our selector, so none excuses a result that names our RSA key.
		isNamedRSA := func(s dkimdiag.Signature) bool { return isOurRSA(s) && s.Selector == result.Selector }
		isExcusable := i >= 0 && hasPassed[signatures[i].Domain] && !slices.ContainsFunc(signatures, isNamedRSA)
		switch {
		case i < 0 && (result.Domain == "" || len(ours) == 0):
		case i < 0:
			lines = append(lines, fmt.Sprintf("The result dkim=%s for %s is not about a signature that authd knows.",
				result.Value, result.Domain))
		case signatures[i].IsEd25519 && mayHaveFailedRSA[signatures[i].Domain]: // the result for RSA has the cause
		case isExcusable && slices.ContainsFunc(signatures, isEd25519):
			lines = append(lines, "Many receivers cannot verify Ed25519. That does no harm, because RSA passed.")
		case isExcusable && slices.ContainsFunc(signatures, isForeign):
			lines = append(lines, "One signature passed and another did not. "+
				"The receiver does not say which is authd's.")
		case signatures[i].Domain != r.Domain.Name:
			err = cmp.Or(err, errors.New("the receiver did not accept the pool's second DKIM signature"))
			lines = append(lines, "The pool's second signature did not pass."+explainFailure(result, signatures[i], own))
		default:
			err = fmt.Errorf("the receiver did not accept the DKIM signature of %s", r.Domain.Name)
			text := "The receiver did not accept the signature."
			if own == signatureValid {
				text = "The signature is valid now, but the receiver did not accept it."
			}
			lines = append(lines, text+explainFailure(result, signatures[i], own))
		}
	}
	isPass := func(result dkimdiag.Result) bool { return result.Method == "dkim" && result.Value == "pass" }
	switch passed := hasPassed[r.Domain.Name]; {
	case len(m.Receiver.Results) == 0:
		return "The message has no verdicts of a receiver. To see them, check the copy that arrived.", nil
	case passed && own == signatureBroken:
		lines = append(lines, "The signature passed at the receiver, so the message has probably changed since, as "+
			"when it was saved. Download the original, and check that.")
	case passed && own == signatureExpired:
		lines = append(lines, "The receiver accepted the signature when the message arrived.")
	case passed && own == signatureLacksKey:
		lines = append(lines, "The receiver found the key when the message arrived. "+
			"That does not show that it is in DNS now.")
	case len(hasPassed) == 0 && slices.ContainsFunc(m.Receiver.Results, isPass):
		lines = append(lines, "The result dkim=pass is not about a signature that authd knows.")
	}
	return strings.Join(slices.Compact(lines), "\n"), err
}

// explainFailure puts the receiver's reason for not accepting s in plain words, after a space. It
// returns "" if it knows no reason. Receivers differ: a DNS timeout may be noted as "temperror",
// "temp_fail", "timeout" or "fail (dns timeout)".
func explainFailure(result dkimdiag.Result, s dkimdiag.Signature, own signatureState) string {
	switch noted := result.Value + " " + strings.ToLower(result.Comment); {
	case strings.HasPrefix(noted, "temp"), strings.Contains(noted, "timeout"):
		return " The receiver got no DNS answer for the key."
	case strings.Contains(noted, "expired"):
		return " The receiver says that it has expired."
	case result.Value == "none", strings.Contains(noted, "body hash"):
		return " The receiver got a message that has changed since it was signed."
	case s.IsEd25519 && (own == signatureValid || own == signatureUnchecked):
		return " Many receivers cannot verify Ed25519."
	case strings.Contains(noted, "no key"):
		return " The receiver found no key in DNS."
	case result.Value == "policy":
		return " The receiver's own rules forbid it."
	}
	return ""
}

// explainSPF puts the receiver's result for SPF in plain words (RFC 7208, section 2.6).
func explainSPF(result string) string {
	switch result {
	case "":
		return "The message has no result for SPF."
	case "pass":
		return "The receiver noted that SPF passed."
	case "fail", "softfail":
		return "SPF did not pass: the receiver got the message from a server that the SPF record does not allow."
	case "neutral":
		return "SPF did not pass: no SPF record allows or forbids the server from which the receiver got the message."
	case "none":
		return "SPF did not pass: the receiver found no SPF record."
	case "temperror":
		return "SPF did not pass: the receiver got no DNS answer."
	case "permerror":
		return "SPF did not pass: the receiver found the SPF record invalid, or it needs too many DNS lookups."
	}
	return "SPF did not pass."
}

// explainDMARC puts the receiver's result for DMARC in plain words, and returns an error if the
// message failed.
func explainDMARC(result string) (string, error) {
	switch result {
	case "pass":
		return "DMARC passed.", nil
	case "fail":
		return "DMARC failed: the receiver counted neither DKIM nor SPF for the domain in From.",
			errors.New("the message did not pass DMARC")
	case "none":
		return "DMARC was not applied: the receiver found no DMARC record.", nil
	case "temperror":
		return "DMARC was not applied: the receiver got no DNS answer.", nil
	case "permerror":
		return "DMARC was not applied: the receiver found the DMARC record invalid.", nil
	}
	return "", nil
}
