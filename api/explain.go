package api

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"
)

// A MailExplanation traces mail from a sender address to its receivers, and stops at the first
// step that fails.
type MailExplanation struct {
	FromDomain    string            `json:"from_domain" example:"customer.example" doc:"Domain of the From address."`
	SigningDomain string            `json:"signing_domain,omitempty" example:"send.customer.example" doc:"Customer domain that signs, or will sign, this mail."`
	DomainID      string            `json:"domain_id,omitempty" doc:"ID of the signing domain."`
	Tenant        string            `json:"tenant,omitempty" example:"acme" doc:"Tenant that owns the signing domain."`
	Steps         []ExplanationStep `json:"steps" nullable:"false" doc:"Checks that were performed, in order."`
	Sending       *Sending          `json:"sending,omitempty" doc:"How the mail is sent now. The checks do not change this decision. Omitted if no tenant was given or found."`
	Problem       *Diagnosis        `json:"problem" doc:"Most specific cause of the step that failed or, if none did, the first advice that needs attention. Null does not prove that a particular message has a valid signature."`

	Compromised []CompromiseWarning `json:"compromised,omitempty" doc:"Domains at, above or below the From domain whose compromised keys still verify. Independent of problem."`

	KeyTXTByName map[string]string `json:"key_records,omitempty" doc:"With keys, the TXT record that receivers find for each key, indexed by DNS name. These records are sufficient to verify the message."`
}

// Failed reports whether a step failed, as opposed to only giving advice.
func (e *MailExplanation) Failed() bool {
	return slices.ContainsFunc(e.Steps, func(s ExplanationStep) bool { return !s.OK && !s.Advisory })
}

// An ExplanationStep is the result of one check in a [MailExplanation].
type ExplanationStep struct {
	Step     string `json:"step" enum:"signing_domain,bounces,records,key,signers,propagation,delegation,dmarc_policy,dmarc_results,message" doc:"Subject of the check. signing_domain: the domain that may sign. bounces: receivers' behavior if no host accepts bounces or replies. records: the customer's DNS records. key: the active key. signers: the platform's mail servers. propagation: the DNS answers of nodes and secondaries. delegation: resolution of the platform zones. dmarc_policy: the customer's DMARC record. dmarc_results: the key's results in DMARC reports. message: the signatures of a sent message."`
	OK       bool   `json:"ok"`
	Advisory bool   `json:"advisory,omitempty" doc:"Whether the step found a problem that does not change how the mail is sent."`
	Message  string `json:"message"`
}

// A Diagnosis describes a problem, who must fix it, and how.
type Diagnosis struct {
	Code          string           `json:"code" example:"record_missing" doc:"Machine-readable problem code."`
	Message       string           `json:"message" doc:"One-sentence description of the problem."`
	Responsible   ResponsibleParty `json:"responsible" enum:"customer,operator,mail_admin,none" doc:"Party that must act. customer: the owner of the domain's DNS. operator: the operator of authd. mail_admin: the administrator of the mail server. none: the problem resolves itself."`
	Remedy        string           `json:"remedy" doc:"One-sentence description of the remedy."`
	ExpectedEndAt *time.Time       `json:"expected_end_at,omitempty" doc:"Time at which the problem will end, if known."`
}

// A ResponsibleParty identifies who must act to fix a problem.
type ResponsibleParty string

// The values of [ResponsibleParty].
const (
	ResponsibleCustomer  ResponsibleParty = "customer"   // the owner of the domain's DNS
	ResponsibleOperator  ResponsibleParty = "operator"   // the operator of authd
	ResponsibleMailAdmin ResponsibleParty = "mail_admin" // the operator of the mail server
	ResponsibleNone      ResponsibleParty = "none"       // the problem resolves itself
)

// CheckMail diagnoses why mail from address fails. tenant is the sending tenant, or "" for any.
//
// keys lists the DNS names of the keys in the DKIM-Signature headers of a sent message, such as
// "s1._domainkey.customer.example". It is nil if there is no message to examine, and empty but not
// nil if the message has no signature.
func (c *Client) CheckMail(ctx context.Context, address, tenant string, keys []string) (MailExplanation, error) {
	req := newRequest(http.MethodGet, v1Path("mail-check", address))
	if tenant != "" {
		req.query.Set("tenant", tenant)
	}
	if keys != nil {
		req.query.Set("sent_message", "true")
		req.query.Set("signature_keys", strings.Join(keys, ","))
	}
	return doJSON[MailExplanation](ctx, c, req, nil)
}
