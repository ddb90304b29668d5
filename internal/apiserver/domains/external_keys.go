package domains

import (
	"context"
	"fmt"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

func viewExternalKeys(d *state.Domain) (list []api.ExternalKey) {
	for _, k := range d.External {
		list = append(list, api.ExternalKey{
			Selector: k.Selector, Transport: k.Transport, Stage: api.KeyStage(d.ExternalStage(k).String()),
			PublishedAt: request.UnixTime(k.PublishedAt), RevokedAt: request.UnixTimeOrNil(k.RevokedAt),
		})
	}
	return list
}

func viewExternalKeyGrant(d *state.Domain, k state.ExternalKey) api.SendAsGrant {
	g := api.SendAsGrant{
		Kind: api.GrantKindExternalKey, RecordName: externalRecordName(d, k.Selector), RecordType: zone.TypeTXT.String(), RecordValues: []string{k.Payload},
		Selector: k.Selector, Transport: k.Transport, KeyStage: api.KeyStage(d.ExternalStage(k).String()), CustomerHasTXTCopy: d.HasCustomerTXTCopy(k),
	}
	// Behind the customer's wildcard, the key verifies under any selector.
	if r, ok := d.DKIMWildcardRecord(); ok && !g.CustomerHasTXTCopy {
		g.RecordName = r.Owner.Host()
	}
	return g
}

func externalRecordName(d *state.Domain, selector string) string {
	return selector + "._domainkey." + d.Name.Host()
}

// importExternalKey publishes the public key in body.
func (h *keyHandler) importExternalKey(ctx context.Context, wait request.WaitParam, d *state.Domain, body api.ImportKeyRequest) error {
	public, err := keys.ParsePublic(body.PublicKey)
	if err != nil {
		return request.InvalidField("public_key", "%s", err)
	}
	// In CNAME mode there is no other way to publish the 1024-bit keys that some vendors use.
	if err := public.CheckNewKeySize(); err != nil && d.Mode == zone.ModeDelegated {
		return request.InvalidField("public_key", "%s", err)
	}
	if body.Selector == "" {
		return request.InvalidField("selector", "selector is required with a public key: set it to the selector that the external signer uses")
	}
	c := state.PutExternalKeys{Domain: d.ID, Keys: []state.ExternalKeySpec{{Selector: body.Selector, Payload: public.Payload()}}}
	if _, err := h.Write(ctx, wait, body.Reason, c); err != nil {
		return err
	}
	if r, ok := d.DKIMWildcardRecord(); ok {
		h.leader.CheckDNSSoon(ctx, d.ID)
		if d.Observation(r).Status != state.StatusFound {
			request.FromContext(ctx).AddWarningHeader(fmt.Sprintf("receivers find this key only if the customer has a CNAME record from %s or %s to %s",
				r.Owner.Host(), externalRecordName(d, body.Selector), r.Target.Host()))
		}
	}
	return nil
}

// describeExternalEmergency completes out for an emergency that revoked k.
func describeExternalEmergency(out *api.EmergencyRotationResult, st state.State, d *state.Domain, k *state.ExternalKey) {
	out.ReplacedSelectors = []string{k.Selector}
	out.OlderUnrevokedSelectors = []string{}
	out.OldKeyAction = api.OldKeyRevokeOnActivation
	out.MailAtRisk = fmt.Sprintf("all mail that %s signs with %s fails DKIM, including mail in transit", k.Holder(), k.Selector)
	out.ExposureEndsAt = request.UnixTimeOrNil(k.RevokedAt + keys.TTLLong)
	for _, e := range st.CompromisedKeyExposures(d, st.Time()) {
		if e.ExternalSelector == k.Selector {
			out.ExposureEndsAt = request.UnixTimeOrNil(e.CachedUntil)
		}
	}
	if d.HasCustomerTXTCopy(*k) {
		out.CompromisedTXTRecords = []string{externalRecordName(d, k.Selector)}
	}
	out.ExternalKeyRemedy = externalKeyRemedy(d, k)
}

// externalKeyRemedy explains how to get a successor for the revoked key k.
func externalKeyRemedy(d *state.Domain, k *state.ExternalKey) string {
	switch {
	case k.Transport == "":
		return fmt.Sprintf("Create a new key at the signer, and run: authd key import %s FILE --public-key --selector SELECTOR", d.Name.Host())
	case k.ReplacedAt != 0:
		return "The vendor already signs with another key."
	}
	return fmt.Sprintf("Create a new DKIM key for %s at %s. The connector then publishes it. Until then, applications are told not to send through %s.", d.Name.Host(), k.Holder(), k.Transport)
}

// warnAboutExternalKeys warns the caller of an emergency rotation about the external keys of d that
// remain valid.
func warnAboutExternalKeys(ctx context.Context, d *state.Domain) {
	if list := d.DescribeExternalKeys(); list != "" {
		request.FromContext(ctx).AddWarningHeader(fmt.Sprintf("these external keys remain valid: %s. If one was stolen too, run: authd rotate %s --emergency --expected-selector SELECTOR --reason REASON", list, d.Name.Host()))
	}
}

// warnAboutSkippedExternalKeys warns the caller of a bulk emergency rotation that it leaves external
// keys valid. example is one of its domains that has such keys, or nil if none does.
func warnAboutSkippedExternalKeys(ctx context.Context, example *state.Domain) {
	if example != nil {
		request.FromContext(ctx).AddWarningHeader(fmt.Sprintf("this rotation does not revoke external keys, such as %s of %s. If one was stolen, run: authd rotate DOMAIN --emergency --expected-selector SELECTOR --reason REASON",
			example.DescribeExternalKeys(), example.Name.Host()))
	}
}
