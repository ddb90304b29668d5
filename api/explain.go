package api

import (
	"context"
	"net/http"
	"strings"
	"time"
)

// An Explanation traces mail from a sender address to its receivers, and stops at the first
// problem.
type Explanation struct {
	From                 string            `json:"from" example:"customer.example" doc:"The domain of the From: address."`
	Domain               string            `json:"domain,omitempty" example:"send.customer.example" doc:"The customer's domain that signs this mail, or will sign it."`
	ID                   string            `json:"domain_id,omitempty" doc:"ID of that domain."`
	Tenant               string            `json:"tenant,omitempty" example:"acme" doc:"Whose domain that is."`
	Steps                []ExplanationStep `json:"steps" nullable:"false" doc:"What was checked, in this order."`
	State                MailState         `json:"state,omitempty" enum:"ready,waiting,failed,unknown" doc:"Same as the domain's mail.state. Absent: no domain here signs."`
	VerificationDisabled bool              `json:"unchecked,omitempty" doc:"Same as the domain's mail.unchecked."`
	Problem              *Diagnosis        `json:"problem" doc:"What is wrong first. null: mail can be signed, and receivers can verify it. authd did not see the message itself, so that says nothing of its signature."`

	Compromised []Compromise `json:"compromised,omitempty" doc:"Domains at, above or below the From: domain whose compromised keys still verify. This does not depend on problem."`

	KeyRecords map[string]string `json:"key_records,omitempty" doc:"With keys: the TXT record of each key that receivers find, by the key's name. With them, anybody can verify the message."`
}

// An ExplanationStep is the result of one check in an [Explanation].
type ExplanationStep struct {
	Step    string `json:"step" enum:"signer,bounces,records,key,sender,answers,delegation,policy,receivers,message" doc:"signer: which domain may sign. bounces: what receivers do if nothing takes bounces or replies. records: what the customer's DNS has. key: which key signs. sender: who signs the mail: mail servers, or a mail vendor. answers: what nodes and secondaries answer. delegation: whether resolvers find the platform zones. policy: the customer's DMARC record. receivers: how much mail with the key passed, by their reports. message: the signatures of a message that was sent."`
	OK      bool   `json:"ok"`
	Message string `json:"message"`
}

// A Diagnosis describes a problem, who must fix it, and how.
type Diagnosis struct {
	Code        string           `json:"code" example:"record_missing" doc:"Identifies the problem, for programs."`
	Message     string           `json:"message" doc:"What is wrong, in one sentence."`
	Responsible ResponsibleParty `json:"who" enum:"customer,operator,mail_admin,nobody" doc:"Who must act. nobody: the problem resolves itself."`
	Remedy      string           `json:"do" doc:"What to do, in one sentence."`
	Until       *time.Time       `json:"until,omitempty" doc:"When the problem will end, if known."`
}

// A ResponsibleParty identifies who must act to fix a problem.
type ResponsibleParty string

// The values of [ResponsibleParty].
const (
	ResponsibleCustomer  ResponsibleParty = "customer"   // the owner of the domain's DNS
	ResponsibleOperator  ResponsibleParty = "operator"   // the operator of authd
	ResponsibleMailAdmin ResponsibleParty = "mail_admin" // the operator of the mail server
	ResponsibleNone      ResponsibleParty = "nobody"     // the problem resolves itself
)

// DiagnosisNotMigrated is the diagnosis code for a domain whose customer still uses the mail
// vendor's records. That is not a misconfiguration.
const DiagnosisNotMigrated = "not_moved"

// Explain diagnoses why mail from address fails. tenant is the sending tenant, or "" for any.
//
// keys lists the DNS names of the keys in the DKIM-Signature headers of a sent message, such as
// "s1._domainkey.customer.example". It is nil if there is no message to examine, and empty but not
// nil if the message has no signature.
func (c *Client) Explain(ctx context.Context, address, tenant string, keys []string) (Explanation, error) {
	req := newRequest(http.MethodGet, v1Path("explain", address))
	if tenant != "" {
		req.query.Set("tenant", tenant)
	}
	if keys != nil {
		req.query.Set("message", "true")
		req.query.Set("keys", strings.Join(keys, ","))
	}
	return doJSON[Explanation](ctx, c, req, nil)
}
