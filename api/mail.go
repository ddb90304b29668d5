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
	State   MailState  `json:"state" enum:"ready,waiting,failed,unknown" doc:"ready: mail can be signed, and receivers can verify it. waiting: it has not begun yet. failed: somebody has to fix something. unknown: nobody can tell now, and problem says why. A missing answer never counts as ready."`
	Problem *Diagnosis `json:"problem" doc:"Why the domain is not ready, and who must do what. null: it is ready."`
	Message string     `json:"message,omitempty" example:"Amazon SES signs with the key 2612-ku6ekc." doc:"Who signs the mail, if the domain is ready."`
	// If VerificationDisabled is true, MailReady does not imply that receivers can verify the mail.
	VerificationDisabled bool       `json:"unchecked,omitempty" doc:"authd does not check this customer's DNS, because an operator switched that off. So the records count as found, and nobody knows whether receivers can verify the mail."`
	ObservedAt           *time.Time `json:"seen_at" doc:"When this state was last confirmed, if it depends on reports to authd. null: it depends only on authd's own data."`

	Compromised *Compromise `json:"compromised,omitempty" doc:"Forged mail verifies, because a compromised key is still in DNS or in caches. This does not affect state: the domain's own mail may work."`
}

// Ready reports whether mail can be sent, signed and verified. It returns false if m is nil or the
// state is unknown.
func (m *MailStatus) Ready() bool { return m != nil && m.State == MailReady }
