package domains

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/keys"
)

// checkMailServers checks that a mail server can fetch the domain's keys, and that none still signs
// with a revoked key.
func (a *mailAdvisor) checkMailServers(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	if t.decision.Action != state.ActionSend {
		return "", nil
	}
	now := a.now()
	list := a.signing.SignersForDomain(ctx, a.signerActivity(ctx), t.st, t.signingDomain)
	numValid := 0
	lastSilent := int64(0)
	var behind *api.SignerStatus
	for i := range list.Items {
		s := &list.Items[i]
		lastRequest := s.LastRequestAt.Unix()
		switch {
		case s.InvalidKeyCount > 0:
			behind = cmp.Or(behind, s)
		case !s.TokenValid:
		case s.SyncedAt != nil && now.Unix()-lastRequest > signing.SignerTimeoutSeconds:
			// The signer follows the change feed, but has stopped polling it.
			lastSilent = max(lastSilent, lastRequest)
		default:
			numValid++
		}
	}
	switch {
	case behind != nil:
		remedy := "Reload the mail server's keys. For details, run on that server: authd agent check"
		if !behind.TokenValid {
			remedy = "Give the mail server a new token: authd token add --scope signer"
		}
		return "", request.Diagnosisf("mail_server_uses_revoked_keys", api.ResponsibleMailAdmin, remedy, "Mail server %s may still sign with keys that have been invalid since %s.", behind.Signer, behind.InvalidKeysSince.UTC().Format(time.RFC3339))
	case numValid > 0:
		return fmt.Sprintf("Mail servers that can fetch the key: %d.", numValid), nil
	case len(list.UnreachableNodes) > 0:
		return "", request.Diagnosisf("mail_server_status_unknown", api.ResponsibleNone, "Try again in a minute.", "Some nodes are unreachable, so it is unknown which mail servers fetch keys.")
	case lastSilent > 0:
		return "", request.Diagnosisf("mail_server_inactive", api.ResponsibleMailAdmin, "Start the mail server or its agent. To see when each was last active, run: authd signer list",
			"It is unknown whether mail is being signed: no mail server has polled for key changes since %s.", request.UnixTime(lastSilent).Format(time.RFC3339))
	case len(list.Items) == 0 && slices.ContainsFunc(t.signingDomain.Ring().SigningKeys(), func(k keys.Key) bool { return k.Imported }):
		return "", request.Diagnosisf("no_mail_server", api.ResponsibleMailAdmin,
			"Connect a mail server whose token is not limited to a tenant or to pools (see docs/how-to/signing.md), or replace the key: authd rotate "+t.signingDomain.Name.Host(),
			"No mail server with access to the key has fetched keys in the last week. The key was imported, so tokens limited to a tenant or to pools cannot use it.")
	case len(list.Items) == 0:
		return "", request.Diagnosisf("no_mail_server", api.ResponsibleMailAdmin, "Connect a mail server. See docs/how-to/signing.md.", "No mail server with access to the key has fetched keys in the last week.")
	}
	return "", request.Diagnosisf("signer_token_invalid", api.ResponsibleMailAdmin, "Give the mail server a new token: authd token add --scope signer",
		"The token of mail server %s is not valid, so it cannot fetch keys.", list.Items[0].Signer)
}
