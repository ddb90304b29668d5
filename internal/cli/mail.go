package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/mail/dkimdiag"
	"authd/zone/dnsdata"
)

// mailCmd implements "authd mail".
type mailCmd struct {
	clientFlags

	Check mailCheckCmd `cmd:"" help:"Show how mail from an address is sent, and what is wrong."`
}

func (mailCmd) Help() string {
	return `Examples:

    authd mail check orders@customer.example
`
}

// mailCheckCmd implements "authd mail check".
type mailCheckCmd struct {
	Address string `arg:"" help:"Email address or its domain. Use - to read a message from standard input."`
	Tenant  string `placeholder:"ID" help:"Sending tenant (default: the tenant that has the domain)."`
}

func (mailCheckCmd) Help() string {
	return `Checks the customer's DNS now. Then prints the answer that your application gets for the address, the
problems of its domain and its pool, and the cluster's related issues. If the check is not possible, the
command says so, and how old its knowledge is. The exit status is 0 if your application may send from the
address. A critical issue can still stop that mail, so monitor the platform with authd status.

    authd mail check orders@customer.example
    authd mail check ann@gmail.com --tenant acme
    authd mail check - <message.eml

With -, it also examines a received message, without sending that to the cluster. It verifies the
signature, and compares Return-Path with the domain's bounce host. The command then also fails if the
signature is missing, invalid, expired or too costly to verify, if authd cannot find its key in the
customer's DNS, if it omits the fields for one-click unsubscribe, or if the last receiver noted that SPF,
DMARC or authd's signature failed. A failed Ed25519 signature does not count if the RSA signature passed.
If the signature or its time identifies a key that was stolen or revoked, the command says so.
`
}

// A mailReport is the output of "authd mail check".
type mailReport struct {
	api.MailCheck
	NotChecked   string   `json:"not_checked,omitempty"` // why the rest comes from an earlier DNS check
	PoolWarnings []string `json:"pool_warnings,omitempty"`
	Signature    string   `json:"signature,omitempty"`
	SPF          string   `json:"spf,omitempty"`

	KeyHistory string            `json:"key_history,omitempty"` // thefts and revocations of the keys that signed
	Receiver   dkimdiag.Receiver `json:"receiver,omitzero"`
	DKIM       string            `json:"dkim,omitempty"` // explains the receiver's results
	DMARC      string            `json:"dmarc,omitempty"`

	pool api.Pool // empty if the token may not read it
}

func (c *mailCheckCmd) Run(s *session) (err error) {
	address := c.Address
	var message *dkimdiag.Message
	if address == "-" {
		if message, err = dkimdiag.ReadMessage(s.Stdin); err != nil {
			return fmt.Errorf("read message from standard input: %w", err)
		}
		address = message.From
	}
	var reply mailReport
	from, err := dnsdata.ParseHostInput(address)
	if err != nil {
		err = cmdenv.Usagef("%q is not an email address or a domain: %s", address, err)
	} else {
		reply, err = s.checkMailNow(from.Host(), c.Tenant)
	}
	if message == nil && reply.Domain == nil && isFileName(address) {
		return hintError{
			cmp.Or(err, fmt.Errorf("tenant %s has no domain for %s", c.Tenant, address)),
			fmt.Sprintf("To check a message in a file, run: authd mail check - <%q", address),
		}
	}
	// The usual advice is to add an unknown domain, but a message may be from a list or a recipient.
	checkOriginal := "If the message was forwarded, check the original. Otherwise run: authd mail check " + from.Host()
	if c.Tenant != "" {
		checkOriginal += " --tenant " + c.Tenant
	}
	if message != nil && reply.Tenant == "" && api.HasCode(err, api.CodeNotFound) {
		return fmt.Errorf("the message is from %s, for which no tenant has a domain. %s", from.Host(), checkOriginal)
	}
	if err != nil {
		return err
	}
	if message != nil {
		reply.Receiver = message.Receiver
		if p := reply.Sender.Problem; p != nil && p.Code == api.ProblemDomainNotFound {
			p.Remedy, p.Command = checkOriginal, ""
		}
	}
	var messageErr error
	if message != nil && reply.Domain != nil {
		details, err := s.api.GetDomainDetails(s.Ctx, reply.Domain.ID)
		if err != nil {
			return err
		}
		fates, err := s.findKeyFates(message, &details)
		if err != nil {
			return fmt.Errorf("read the history of the keys: %w", err)
		}
		messageErr = reply.examine(message, &details, fates)
	}

	err = s.printTableOrJSON(reply, func(w io.Writer) { printMailReport(w, from.Host(), &reply, messageErr) })
	if err == nil && reply.Sender.Action != api.ActionSend {
		return fmt.Errorf("applications must not send from %s", from.Host())
	}
	if err == nil && messageErr != nil {
		return hintError{messageErr, "For the possible causes, see docs/how-to/troubleshooting.md#a-message-failed"}
	}
	return err
}

// isFileName reports whether arg, which names no known domain, is probably meant as a file.
func isFileName(arg string) bool {
	info, err := os.Stat(arg)
	isExistingFile := err == nil && !info.IsDir()
	hasFileExtension := slices.Contains([]string{".eml", ".txt"}, strings.ToLower(filepath.Ext(arg)))
	return isExistingFile || hasFileExtension
}

// examine adds authd's verdicts on the signatures, SPF and DMARC of message to r, and returns the
// first fault. fates describes the signatures that were made with a stolen or revoked key. A newer
// key may have taken over a revoked key's selector. Since that key did not sign the message,
// examine removes it from d.
//
// The verdicts state what was seen, and give a remedy only if the evidence shows the cause. Anyone
// may have sent or changed the message, so causes that are merely possible belong in
// docs/how-to/troubleshooting.md.
func (r *mailReport) examine(message *dkimdiag.Message, d *api.DomainDetails, fates []keyFate) error {
	ours := keyRecords(message, d)
	var history []string
	for _, fate := range fates {
		history = append(history, fate.describe())
		if !fate.revokedAt.IsZero() { // another key may have its selector now
			ours[fate.signature.KeyName()] = ""
			isSuccessor := func(k api.KeyDetails) bool { return k.Selector == fate.signature.Selector }
			d.Keys = slices.DeleteFunc(d.Keys, isSuccessor)
		}
	}
	r.KeyHistory = strings.Join(history, "\n")

	own, verdict, verdictErr := checkSignature(message, d, r.NotChecked == "")
	switch {
	case len(keyRecords(message, d)) > 0:
	case len(fates) > 0:
		verdict = "The signature can no longer be verified, because its key is revoked. Check a newer message."
	default:
		verdict += "\n" + r.describeOrigin(message)
	}
	r.Signature = r.listSignatures(message, ours) + verdict

	if message.IsTooCostly() { // even if authd lacks its key
		own = signatureUnchecked
	}

	var fieldsErr, dkimErr, spfErr, dmarcErr error
	if own != signatureBroken { // otherwise a mailing list may have added the fields
		var warning string
		warning, fieldsErr = checkBulkFields(message, d)
		r.Signature += warning
	}
	r.DKIM, dkimErr = r.compareDKIM(message, ours, own)
	r.SPF, spfErr = r.checkSPF(message)
	r.DMARC, dmarcErr = explainDMARC(message.Receiver.Verdict("dmarc"))
	return cmp.Or(verdictErr, dkimErr, fieldsErr, spfErr, dmarcErr)
}

// checkMailNow is like [api.Client.CheckMail], but first has the customer's DNS checked.
func (s *session) checkMailNow(from, tenant string) (r mailReport, err error) {
	if r.MailCheck, err = s.api.CheckMail(s.Ctx, from, tenant); err != nil || r.Domain == nil {
		return r, err
	}
	// The customers of "authd dev" need not exist in DNS, and a check would stop their mail.
	if !r.Domain.HasProblem(api.ProblemVerificationDisabled) {
		d, err := s.api.VerifyDomain(s.Ctx, r.Domain.ID)
		if err == nil && d.HasProblem(api.ProblemOutboundDNSBlocked) {
			err = errors.New("the leader's queries get no answer")
		}
		if err != nil {
			r.NotChecked = fmt.Sprintf("authd could not check the DNS of %s now: %v.\n%s",
				r.Domain.Name, err, s.describeAge(r.Domain.ID))
		}
	}
	if r.MailCheck, err = s.api.CheckMail(s.Ctx, from, r.Tenant); err != nil || r.Domain == nil {
		return r, err
	}
	r.pool, err = s.api.GetPool(s.Ctx, r.Domain.Pool)
	if err != nil && !api.HasCode(err, api.CodeForbidden) {
		return r, err
	}
	r.PoolWarnings = r.pool.Warnings
	return r, nil
}

// describeAge returns a sentence that says how old the last DNS check of the domain with the given
// ID may be.
func (s *session) describeAge(id string) string {
	details, err := s.api.GetDomainDetails(s.Ctx, id, api.WithAge())
	if err != nil || details.DNSKnownAsOf == nil { // an app token cannot read the details
		return "What follows comes from an earlier check, of unknown age."
	}
	return "What follows comes from an earlier check, and may be as old as " + formatTime(details.DNSKnownAsOf) + "."
}

// printMailReport prints c. messageErr is the fault of the message that was examined, if any.
func printMailReport(w io.Writer, from string, c *mailReport, messageErr error) {
	if c.NotChecked != "" {
		fmt.Fprintf(w, "warning: %s\n\n", c.NotChecked)
	}
	summary := c.Sender.Action.Summary()
	switch {
	case c.Sender.Action == api.ActionDefer || c.Sender.Action == api.ActionFallback:
		summary += " if your application asks first. Otherwise it may leave without a valid signature"
	case c.Sender.Action == api.ActionSend && messageErr != nil:
		summary = "is approved, but this message did not pass the check"
	case c.Sender.Action == api.ActionSend && len(c.Issues) > 0:
		summary = "is approved, but the platform has a critical issue"
	}
	fmt.Fprintf(w, "Mail from %s (tenant %s) %s.\n", from, c.Tenant, summary)
	if c.Sender.FallbackAddress != nil {
		fmt.Fprintf(w, "Fallback address: %s\n", *c.Sender.FallbackAddress)
	}
	// The domain may be ready for other addresses than this one.
	if d := c.Domain; d != nil && (c.Sender.Problem == nil || d.Status != api.StatusReady) {
		fmt.Fprintf(w, "%s: %s\n", d.Name, d.Status)
	}
	printProblems(w, c.Problems())
	for _, issue := range slices.Concat(c.Issues, c.Warnings) {
		fmt.Fprintf(w, "\n%s: %s\n  %s\n", issue.Severity, issue.Message, issue.Remedy)
	}
	for _, text := range c.PoolWarnings {
		fmt.Fprintf(w, "\nwarning: pool %s: %s\n", c.Domain.Pool, text)
	}
	for _, text := range []string{c.Signature, c.KeyHistory, formatResults(c.Receiver), c.DKIM, c.SPF, c.DMARC} {
		if text != "" {
			fmt.Fprintf(w, "\n%s\n", text)
		}
	}
}

// keyRecords returns the records of the keys of d that message names, by DNS name.
func keyRecords(message *dkimdiag.Message, d *api.DomainDetails) map[string]string {
	records := map[string]string{}
	for _, k := range d.Keys {
		name := k.Selector + "._domainkey." + d.Domain.Name
		if slices.ContainsFunc(message.Signatures, func(s dkimdiag.Signature) bool { return s.KeyName() == name }) {
			records[name] = k.PublicKey
		}
	}
	return records
}

// checkSignature verifies message with the keys of d, and returns the verdict with a text that
// explains it. If the user has supplied only the message's header, that alone is not an error. The
// caller sets isChecked if authd has just checked the customer's DNS, so that the records in d are
// current.
func checkSignature(
	message *dkimdiag.Message, d *api.DomainDetails, isChecked bool,
) (signatureState, string, error) {
	errInvalid := fmt.Errorf("the message has no valid signature by a key of %s", d.Domain.Name)
	records := keyRecords(message, d)
	if len(records) == 0 {
		text := "The message has no DKIM signature by a key that authd has for " + d.Domain.Name + "."
		return signatureLacksKey, text, errInvalid
	}
	const matchesKey = "The signature matches authd's key, but "
	switch matches, text, failed := message.Check(records); {
	case failed && haveExpired(message, records):
		return signatureExpired, "The signature has expired, so it can no longer be verified. " +
			"That did no harm if the message arrived before that time. Check a newer message.", errInvalid
	case failed:
		return signatureBroken, text, errInvalid
	case message.IsTooCostly(): // a forger can arrange that
		return signatureUnchecked, text, errors.New("the message could not be verified")
	case !matches:
		return signatureUnchecked, text, nil
	}
	const unknown = matchesKey + "authd cannot tell whether receivers find that key."
	if !isChecked {
		return signatureLacksKey, unknown, fmt.Errorf("the DNS of %s could not be checked", d.Domain.Name)
	}
	// With these problems, the records' status is old or hidden, or they lead nowhere.
	inconclusive := []string{"platform_zone_down", "tenant_suspended", "domain_deleting"}
	if i := slices.IndexFunc(inconclusive, d.Domain.HasProblem); i >= 0 {
		return signatureLacksKey, unknown,
			fmt.Errorf("%s has the problem %s: check again when it has ended", d.Domain.Name, inconclusive[i])
	}
	names := strings.Join(slices.Sorted(maps.Keys(records)), " and ")
	maps.DeleteFunc(records, func(name, _ string) bool { return !isKeyInDNS(d, name) })
	if isValid, text, _ := message.Check(records); isValid {
		return signatureValid, text, nil
	}
	text := matchesKey + "authd did not find that key in the customer's DNS.\nReceivers look for it at " + names
	return signatureLacksKey, text, errInvalid
}

// haveExpired reports whether all signatures by the keys in records have expired.
func haveExpired(message *dkimdiag.Message, records map[string]string) bool {
	return !slices.ContainsFunc(message.Signatures, func(s dkimdiag.Signature) bool {
		_, ok := records[s.KeyName()]
		return ok && !s.HasExpired()
	})
}

// listSignatures returns a line for each signature of message, which says whose key it names. The
// domain's keys are in ours, by DNS name.
func (r *mailReport) listSignatures(message *dkimdiag.Message, ours map[string]string) string {
	var list strings.Builder
	for _, s := range message.Signatures {
		whose := "another domain's key"
		switch _, isOurs := ours[s.KeyName()]; {
		case isOurs:
			whose = "authd's key"
		case s.Domain == r.Domain.Name:
			whose = "a key that authd has revoked or never had"
		case r.isCosigningDomain(s.Domain):
			whose = "the pool's second signature"
		}
		if s.HasExpired() {
			whose += ". The signature expired at " + formatTime(&s.Expires)
		}
		fmt.Fprintf(&list, "A signature names %s, key %s: %s.\n", s.Domain, s.Selector, whose)
	}
	return list.String()
}

func (r *mailReport) isCosigningDomain(name string) bool {
	return r.pool.CosigningDomain != nil && name == *r.pool.CosigningDomain
}

// describeOrigin returns a text that says whether a message without a signature by one of authd's
// keys came from the platform's mail servers, as far as the receiver's SPF result shows that.
func (r *mailReport) describeOrigin(message *dkimdiag.Message) string {
	isFromPool := slices.ContainsFunc(message.Receiver.Results, func(result dkimdiag.Result) bool {
		return result.Method == "spf" && result.Value == "pass" && r.servesSPF(result.Domain)
	})
	text := "Nothing proves that you sent it. Another service may have."
	if isFromPool {
		text = "It came from an address that your pool lists."
	}
	if len(message.Signatures) > 0 { // it may predate authd, or a relay may have replaced the signature
		return text
	}
	if isFromPool {
		text += " It probably took a way on which nothing signs, such as port 25 or the command sendmail. " +
			"On the mail server, run: authd agent check"
	}
	return text
}

// isKeyInDNS reports whether the last check of d found the key with the given DNS name, through a
// delegation or a CNAME, or as a pasted key.
func isKeyInDNS(d *api.DomainDetails, name string) bool {
	// Without an answer, the records keep the status of an earlier check.
	unanswered := []string{api.ProblemNameserversUnreachable, api.ProblemDomainNotInDNS}
	if slices.ContainsFunc(unanswered, d.Domain.HasProblem) {
		return false
	}
	// A right NS record is found beside a wrong one, but receivers may ask either server.
	hasWrongNS := slices.ContainsFunc(d.Domain.Records, func(r api.Record) bool {
		return r.Purpose == api.PurposeDelegation && r.Status != api.RecordFound && r.Observed != "" && r.Fix != api.FixName
	})
	isReachable := slices.ContainsFunc(d.Domain.Records, func(r api.Record) bool {
		isSoundDelegation := r.Purpose == api.PurposeDelegation && !hasWrongNS
		return r.Status == api.RecordFound && (r.Name == name || isSoundDelegation)
	})
	isPasted := slices.ContainsFunc(d.Keys, func(k api.KeyDetails) bool {
		return k.Pasted && k.Selector+"._domainkey."+d.Domain.Name == name
	})
	isWrong := slices.ContainsFunc(d.Domain.Problems, func(p api.DomainProblem) bool {
		isAboutCopy := p.Code == api.ProblemKeyCopied || p.Code == api.ProblemStolenKeyPublished
		return p.Record == name && p.Severity != api.SeverityTip && !isAboutCopy
	})
	isPastedCorrectly := isPasted && !isWrong
	return isReachable || isPastedCorrectly
}

// checkBulkFields returns a warning if message has List-Unsubscribe, List-Unsubscribe-Post or
// Feedback-ID, and the signatures by d's keys do not cover them. It also returns an error if that
// breaks one-click unsubscribe (RFC 8058, section 4). An unsigned Feedback-ID is no error, because
// a vendor's relay may add that field and sign it itself.
func checkBulkFields(message *dkimdiag.Message, d *api.DomainDetails) (warning string, err error) {
	records := keyRecords(message, d)
	var unsigned []string
	for _, name := range []string{"List-Unsubscribe", "List-Unsubscribe-Post", "Feedback-ID"} {
		if !message.OmitsField(records, name) {
			continue
		}
		unsigned = append(unsigned, name)
		if name != "Feedback-ID" && message.HasField("List-Unsubscribe-Post") {
			err = fmt.Errorf("one-click unsubscribe does not count, because %s is not signed", name)
		}
	}
	if len(unsigned) == 0 {
		return "", nil
	}
	return "\nwarning: the signature does not cover " + strings.Join(unsigned, ", ") + ".\n" +
		`Extend the mail server's list of signed fields: see "Bulk mail" in docs/how-to/other-signers.md`, err
}

// servesSPF reports whether authd serves the pool's SPF record at host. It does so at the bounce
// host, and at the name of a delegated domain.
//
// After a customer has added the bounce record, the API does not offer the bounce host to
// applications while receivers may still have old answers cached. So servesSPF also accepts any
// bounce record that a check has found.
func (r *mailReport) servesSPF(host string) bool {
	isOffered := r.Sender.ReturnPathDomain != nil && host == *r.Sender.ReturnPathDomain
	isDelegated := r.Domain.Mode == api.ModeDelegated && host == r.Domain.Name
	return isOffered || isDelegated || slices.ContainsFunc(r.Domain.Records, func(record api.Record) bool {
		return record.Purpose == api.PurposeBounce && record.Status == api.RecordFound && record.Name == host
	})
}

// checkSPF explains the receiver's result for SPF, and returns an error if the message did not
// pass. In that case, or without a result, the text also says whether the Return-Path is at the
// bounce host. Another host in Return-Path is not an error by itself, because its SPF record may
// list the mail server too.
func (r *mailReport) checkSPF(message *dkimdiag.Message) (text string, err error) {
	host, result := message.ReturnPathDomain(), message.Receiver.Verdict("spf")
	if result != "" && result != "pass" {
		err = errors.New("the message did not pass SPF")
	}
	text = explainSPF(result)
	switch {
	case result == "pass":
	case message.IsTooCostly(): // its Return-Path was not read
	case host == "":
		text += "\nThe message has no address in Return-Path to compare with the bounce host."
	case r.servesSPF(host):
		text += "\nReturn-Path is at " + host + ", whose SPF record authd serves from pool " + r.Domain.Pool + "."
	case r.Sender.ReturnPathDomain == nil:
		text += "\nReturn-Path is at " + host + ". authd offers no bounce host for this address now."
	default:
		text += "\nReturn-Path is at " + host + ", not at the bounce host " + *r.Sender.ReturnPathDomain + "."
	}
	return text, err
}
