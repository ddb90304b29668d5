package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"

	"authd/api"
	"authd/internal/dkimdiag"
)

// explain follows mail from an address to its receivers.
func (c *checkCmd) explain(s *session) error {
	address, tenant, keys := c.Address, c.Tenant, []string(nil)
	var message *dkimdiag.Message
	if address == "-" {
		var err error
		if message, err = dkimdiag.ReadMessage(s.Stdin); err != nil {
			return fmt.Errorf("reading the message from standard input: %w", err)
		}
		address, keys = message.From, message.Keys
	}
	if !strings.ContainsAny(address, ".@") { // the ID of a domain
		d, err := s.api.Domain(s.Ctx, address)
		if err != nil {
			return err
		}
		address, tenant = d.Domain, d.Tenant
	}
	found, err := s.api.Explain(s.Ctx, address, tenant, keys)
	if errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ENOENT) {
		return fmt.Errorf("%w\n  This needs no node: authd check --outside %s", err, address)
	}
	if err != nil {
		return err
	}
	verified := message == nil || verifies(message, &found)
	if err := s.show(found, func(w io.Writer) {
		printExplanation(w, &found, verified)
		for i := range found.Compromised {
			fmt.Fprintln(w)
			printCompromise(w, &found.Compromised[i])
		}
	}); err != nil {
		return err
	}
	if found.Problem != nil && found.Problem.Code == api.DiagnosisNotMigrated {
		return compromisedError(&found)
	}
	if !s.json && found.ID != "" {
		if err := s.showMissing(found.ID, found.Problem); err != nil {
			return err
		}
	}
	if found.Problem == nil {
		return compromisedError(&found)
	}
	switch {
	case found.Problem.Code == dkimdiag.CodeMessageChanged, found.Problem.Code == dkimdiag.CodeSignatureInvalid:
		return errors.New("receivers cannot verify this message from " + found.From)
	case found.State == api.MailUnknown:
		return errors.New("nobody knows whether mail from " + found.From + " works")
	case found.State == api.MailWaiting:
		return errors.New("mail from " + found.From + " is not ready yet")
	}
	return errors.New("mail from " + found.From + " fails")
}

// verifies checks the signature of a message that was sent. The message stays on this machine: authd only told which records its keys have.
func verifies(message *dkimdiag.Message, found *api.Explanation) bool {
	if found.Problem != nil && found.State != api.MailUnknown {
		return false
	}
	valid, text, wrong := message.Check(found.KeyRecords)
	if wrong != nil {
		found.State, found.Problem, text = api.MailFailed, wrong, wrong.Message
	}
	found.Steps = append(found.Steps, api.ExplanationStep{Step: "message", OK: wrong == nil, Message: text})
	return valid
}

// showMissing prints the records of a domain if its customer's DNS lacks some. It leaves out the advice that the problem gave.
func (s *session) showMissing(id string, cause *api.Diagnosis) error {
	d, err := s.api.Domain(s.Ctx, id)
	if err != nil || !slices.ContainsFunc(d.Records, func(r api.Record) bool { return r.Status == "missing" || r.Status == "wrong" }) {
		return err
	}
	for i := range d.Records {
		if cause != nil && d.Records[i].Advice == cause.Remedy {
			d.Records[i].Advice = ""
		}
	}
	return s.show(d, func(w io.Writer) { printFound(w, &d) })
}

// printExplanation shows the way of mail. If it is about a message, verified says whether its signature is valid.
func printExplanation(w io.Writer, found *api.Explanation, verified bool) {
	p := found.Problem
	for _, step := range found.Steps {
		printStep(w, step.OK || p != nil && p.Code == api.DiagnosisNotMigrated, step.Message)
	}
	if p == nil && found.VerificationDisabled {
		fmt.Fprintf(w, "\nMail from %s can be signed. Nobody knows whether receivers can verify it: authd does not check the customer's DNS.\n", found.From)
		return
	}
	if p == nil && !verified {
		fmt.Fprintf(w, "\nMail from %s can be signed. Nobody knows whether receivers can verify this message.\n", found.From)
		return
	}
	if p == nil {
		fmt.Fprintf(w, "\nMail from %s can be signed, and receivers can verify it.\n", found.From)
		return
	}
	fmt.Fprintf(w, "\n%s\n", whoMust(p))
	if p.Until != nil {
		fmt.Fprintf(w, "This clears up on %s.\n", when(p.Until))
	}
}

// printCompromise prints the warning that compromised keys of a domain still verify.
func printCompromise(w io.Writer, c *api.Compromise) {
	printStep(w, false, c.Message)
	fmt.Fprintln(w, whoMust(&c.Diagnosis))
}

// compromisedError returns an error if forged mail from the checked address verifies.
func compromisedError(found *api.Explanation) error {
	if len(found.Compromised) == 0 {
		return nil
	}
	return fmt.Errorf("a compromised key of %s still verifies", found.Compromised[0].Domain)
}

// whoMust says who must do what to end a problem.
func whoMust(p *api.Diagnosis) string {
	who := map[string]string{"customer": "The customer", "operator": "You", "mail_admin": "The operator of the mail server", "nobody": "Nobody has to do anything"}[p.Responsible]
	return who + ": " + p.Remedy
}

// printStep prints one part of a way.
func printStep(w io.Writer, ok bool, text string) {
	mark := "ok   "
	if !ok {
		mark = "WRONG"
	}
	fmt.Fprintf(w, "%s  %s\n", mark, text)
}
