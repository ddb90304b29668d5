package api

import "time"

// A MailState tells whether a domain's mail works.
type MailState string

// The values of [MailState].
const (
	MailReady   MailState = "ready"   // mail can be signed, and receivers can verify it
	MailWaiting MailState = "waiting" // mail does not work yet
	MailFailed  MailState = "failed"  // a problem must be fixed
	MailUnknown MailState = "unknown" // the state cannot be determined now
)

// MailStatus reports whether a domain's mail can be sent, signed and verified now and, if not, who
// must do what. The console, the setup page and the commands only present this result.
type MailStatus struct {
	State   MailState  `json:"state" enum:"ready,waiting,failed,unknown" doc:"ready: mail can be signed, and receivers can verify it. waiting: sending is not possible yet. failed: a problem requires action. unknown: the state cannot be determined; see problem. A missing response is never treated as ready."`
	Problem *Diagnosis `json:"problem" doc:"Reason why the domain is not ready, with the remedy and the responsible party. Null if the domain is ready."`
	Message string     `json:"message,omitempty" example:"Amazon SES signs with the key 2612-ku6ekc." doc:"Description of the signers of the domain's mail, if the domain is ready."`
	// If VerificationDisabled is true, MailReady does not imply that receivers can verify the mail.
	VerificationDisabled bool       `json:"verification_disabled,omitempty" doc:"Whether an operator has disabled DNS verification. If so, the records are treated as found, and it is unknown whether receivers can verify the mail."`
	ObservedAt           *time.Time `json:"observed_at" doc:"Time at which the state was last confirmed, if it depends on reports to authd. Null if it depends only on authd's own data."`

	Compromised *CompromiseWarning `json:"compromised,omitempty" doc:"Present if forged mail can pass verification because a compromised key is still in DNS or in caches. It does not affect state, because the domain's own mail may still work."`
}

// Ready reports whether mail can be sent, signed and verified. It returns false if m is nil or the
// state is unknown.
func (m *MailStatus) Ready() bool { return m != nil && m.State == MailReady }
