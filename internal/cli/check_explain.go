package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/dkimdiag"
)

// diagnoseMailPath checks each step of the path from a sender address to the receivers of its mail,
// and prints the first problem.
func (c *checkDomainCmd) diagnoseMailPath(s *session) error {
	address := c.Address
	tenant := c.Tenant
	keys := []string(nil)
	var message *dkimdiag.Message
	if address == "-" {
		var err error
		if message, err = dkimdiag.ReadMessage(s.Stdin); err != nil {
			return fmt.Errorf("reading the message from standard input: %w", err)
		}
		address, keys = message.From, message.Keys
	}
	if !strings.ContainsAny(address, ".@") { // a domain ID
		d, err := s.api.GetDomain(s.Ctx, address)
		if err != nil {
			return err
		}
		address, tenant = d.Domain, d.Tenant
	}
	explanation, err := s.api.CheckMail(s.Ctx, address, tenant, keys)
	if err != nil {
		return err
	}
	verified := message == nil || verifyMessageSignature(message, &explanation)
	if err := s.printTableOrJSON(explanation, func(w io.Writer) {
		printExplanation(w, &explanation, verified)
		for i := range explanation.Compromised {
			fmt.Fprintln(w)
			printCompromise(w, &explanation.Compromised[i])
		}
	}); err != nil {
		return err
	}
	if !s.outputJSON && explanation.DomainID != "" {
		if err := s.printMissingRecords(explanation.DomainID, explanation.Problem); err != nil {
			return err
		}
	}
	if explanation.Problem == nil {
		return errorIfKeyCompromised(&explanation)
	}
	switch {
	case explanation.Sending == nil:
		return errors.New("no domain signs mail from " + explanation.FromDomain)
	case !explanation.Sending.CanSend():
		return fmt.Errorf("mail from %s %s", explanation.FromDomain, explanation.Sending.Summary())
	case explanation.Failed():
		return errors.New("receivers cannot verify this message from " + explanation.FromDomain)
	}
	return fmt.Errorf("mail from %s %s, but the check found a problem", explanation.FromDomain, explanation.Sending.Summary())
}

// verifyMessageSignature reports whether the DKIM signature of message is valid, and adds the
// outcome to explanation. It verifies locally, using the key records in explanation, so the message
// is never sent to the server.
func verifyMessageSignature(message *dkimdiag.Message, explanation *api.MailExplanation) bool {
	if explanation.Failed() {
		return false
	}
	valid, text, diagnosis := message.Check(explanation.KeyTXTByName)
	if diagnosis != nil {
		explanation.Problem = diagnosis
	}
	explanation.Steps = append(explanation.Steps, api.ExplanationStep{Step: "message", OK: diagnosis == nil, Message: text})
	return valid
}

// printMissingRecords prints the records of a domain if any are missing or wrong in the customer's
// DNS. It omits advice that repeats the remedy in diagnosis.
func (s *session) printMissingRecords(id string, diagnosis *api.Diagnosis) error {
	if diagnosis != nil && diagnosis.Code == "verification_pending" {
		return nil // the stored statuses are older than the check
	}
	d, err := s.api.GetDomain(s.Ctx, id)
	for i := range d.Records {
		// Show what the check saw, even if a second one has yet to confirm it.
		switch r := &d.Records[i]; {
		case r.HasUnconfirmedFailure() && r.ObservedAnswer == "":
			r.Status = api.RecordMissing
		case r.HasUnconfirmedFailure():
			r.Status = api.RecordIncorrect
		}
	}
	if err != nil || !slices.ContainsFunc(d.Records, func(r api.Record) bool { return r.Status == api.RecordMissing || r.Status == api.RecordIncorrect }) {
		return err
	}
	for i := range d.Records {
		if diagnosis != nil && d.Records[i].Advice == diagnosis.Remedy {
			d.Records[i].Advice = ""
		}
	}
	return s.printTableOrJSON(d, func(w io.Writer) { printRecordStatus(w, &d) })
}

// printExplanation prints the steps of a mail check and its conclusion. If a message was checked,
// verified reports whether its signature is valid.
func printExplanation(w io.Writer, explanation *api.MailExplanation, verified bool) {
	p := explanation.Problem
	for _, step := range explanation.Steps {
		if step.Advisory {
			fmt.Fprintf(w, "warn  %s\n", step.Message)
		} else {
			printCheckStep(w, step.OK, step.Message)
		}
	}
	if p == nil && explanation.Sending.HasWarning(api.DiagnosisVerificationDisabled) {
		fmt.Fprintf(w, "\nMail from %s %s. DNS checks are disabled, so it is unknown whether receivers can verify it.\n", explanation.FromDomain, explanation.Sending.Summary())
		return
	}
	if p == nil && !verified {
		fmt.Fprintf(w, "\nMail from %s %s. It is unknown whether receivers can verify this message.\n", explanation.FromDomain, explanation.Sending.Summary())
		return
	}
	if p == nil {
		fmt.Fprintf(w, "\nMail from %s %s, and receivers can verify it.\n", explanation.FromDomain, explanation.Sending.Summary())
		return
	}
	fmt.Fprintf(w, "\n%s\n", formatRemedy(p))
	if p.ExpectedEndAt != nil {
		fmt.Fprintf(w, "The problem is expected to end at %s.\n", formatTime(p.ExpectedEndAt))
	}
}

// printCompromise prints the warning that compromised keys of a domain still verify.
func printCompromise(w io.Writer, c *api.CompromiseWarning) {
	printCheckStep(w, false, c.Message)
	fmt.Fprintln(w, formatRemedy(&c.Diagnosis))
}

// errorIfKeyCompromised returns an error if a compromised key of the checked address still
// verifies.
func errorIfKeyCompromised(explanation *api.MailExplanation) error {
	if len(explanation.Compromised) == 0 {
		return nil
	}
	return fmt.Errorf("a compromised key of %s still verifies", explanation.Compromised[0].Domain)
}

// formatRemedy returns the remedy for a problem, prefixed with the party that must act.
func formatRemedy(p *api.Diagnosis) string {
	party := map[api.ResponsibleParty]string{
		api.ResponsibleCustomer:  "Action for the customer",
		api.ResponsibleOperator:  "Action for you",
		api.ResponsibleMailAdmin: "Action for the mail server's administrator",
		api.ResponsibleNone:      "No action needed",
	}[p.Responsible]
	return party + ": " + p.Remedy
}

// printCheckStep prints one step of a check, marked as passed or failed.
func printCheckStep(w io.Writer, ok bool, text string) {
	mark := "ok  "
	if !ok {
		mark = "FAIL"
	}
	fmt.Fprintf(w, "%s  %s\n", mark, text)
}
