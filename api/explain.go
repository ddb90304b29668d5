package api

import (
	"context"
	"net/http"
	"strings"
	"time"
)

// A MailExplanation traces mail from a sender address to its receivers, and stops at the first
// problem.
type MailExplanation struct {
	FromDomain           string            `json:"from_domain" example:"customer.example" doc:"Domain of the From address."`
	SigningDomain        string            `json:"signing_domain,omitempty" example:"send.customer.example" doc:"Customer domain that signs, or will sign, this mail."`
	DomainID             string            `json:"domain_id,omitempty" doc:"ID of the signing domain."`
	Tenant               string            `json:"tenant,omitempty" example:"acme" doc:"Tenant that owns the signing domain."`
	Steps                []ExplanationStep `json:"steps" nullable:"false" doc:"Checks that were performed, in order."`
	State                MailState         `json:"state,omitempty" enum:"ready,waiting,failed,unknown" doc:"Same as the domain's mail.state. Omitted if no domain signs this mail."`
	VerificationDisabled bool              `json:"verification_disabled,omitempty" doc:"Same as the domain's mail.verification_disabled."`
	Problem              *Diagnosis        `json:"problem" doc:"First problem found. Null if mail can be signed and receivers can verify it. This does not prove that a particular message has a valid signature."`

	Compromised []CompromiseWarning `json:"compromised,omitempty" doc:"Domains at, above or below the From domain whose compromised keys still verify. Independent of problem."`

	KeyTXTByName map[string]string `json:"key_records,omitempty" doc:"With keys, the TXT record that receivers find for each key, indexed by DNS name. These records are sufficient to verify the message."`
}

// An ExplanationStep is the result of one check in a [MailExplanation].
type ExplanationStep struct {
	Step    string `json:"step" enum:"signing_domain,bounces,records,key,signers,propagation,delegation,dmarc_policy,dmarc_results,message" doc:"Subject of the check. signing_domain: the domain that may sign. bounces: receivers' behavior if no host accepts bounces or replies. records: the customer's DNS records. key: the active key. signers: the mail servers or mail vendor that sign. propagation: the DNS answers of nodes and secondaries. delegation: resolution of the platform zones. dmarc_policy: the customer's DMARC record. dmarc_results: the key's results in DMARC reports. message: the signatures of a sent message."`
	OK      bool   `json:"ok"`
	Message string `json:"message"`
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

// DiagnosisNotMigrated is the diagnosis code for a domain whose customer still uses the mail
// vendor's records. That is not a misconfiguration.
const DiagnosisNotMigrated = "not_moved"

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
