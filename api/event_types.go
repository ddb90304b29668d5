package api

import (
	"encoding/json"
	"fmt"
	"strings"
)

// An EventType describes one type of [Event].
type EventType struct {
	Name string
	// Message is the template of a short description for people. $name is replaced with that field
	// of the event's data. Text in square brackets is omitted if a field in it is absent. A boolean
	// field produces no text of its own, as in "[$off, and is off]".
	Message string
	Doc     string // description for the API documentation
	Data    any    // zero value of the type that Event.Data decodes into
}

// keyEventMessageSuffix ends the message of every key event. It names the emergency or bulk
// rotation that caused the event.
const keyEventMessageSuffix = "[$emergency, emergency][, rotation $rotation]"

// EventTypes returns the table of all event types. External programs depend on it, so a type is
// never renamed and never changes its meaning. A new type needs an entry here and a call of Emit in
// cluster/state. Tests check that the two agree, and that all other code uses only these names.
func EventTypes() []EventType {
	return []EventType{
		{"cluster.changed", "cluster settings changed", "The cluster's settings changed.", ClusterEvent{}},
		{"cluster.storage_version_changed", "the data have storage version $storage_version[$pinned, and an operator keeps it]", "The storage version was raised, or an operator pinned it.", StorageVersionEvent{}},
		{"cluster.kek_changed", "private keys are sealed under key-encryption key $kek_version", "Private keys are sealed under another version of the key-encryption key from now on.", ClusterEvent{}},
		{"cluster.ca_changed", "the CA of the nodes' certificates was set", "The CA that issues the nodes' certificates was set, or its key was sealed anew.", ClusterEvent{}},
		{"cluster.cookie_secret_changed", "new secret for DNS cookies", "The name servers have a new secret for DNS cookies.", ClusterEvent{}},
		{"cluster.secret_changed", "new secret: $name", "The platform has a new secret.", SecretEvent{}},
		{"cluster.appearance_changed", "customers see the platform as $name[, at $address]", "The appearance that customers see changed.", AppearanceEvent{}},
		{"cluster.leader_changed", "leadership handed to $node", "An operator handed leadership to another node.", ClusterEvent{}},
		{"cluster.restored", "the whole state was replaced by a backup", "A backup replaced the whole state. Read everything again.", ClusterEvent{}},
		{"cluster.recovered", "the cluster was recovered from $node alone[, without $lost]", "An operator recovered the cluster from one node alone.", ClusterEvent{}},

		{"node.invited", "$id invited at $address", "A join token was made for a node.", NodeEvent{}},
		{"node.admitted", "$id used its join token", "A node used its join token and has its certificate.", NodeEvent{}},
		{"node.settled", "invitation of $id ended", "A node's invitation ended: it has joined, or the token expired.", NodeEvent{}},
		{"node.added", "$id became a member at $address", "A node became a member of the cluster.", NodeEvent{}},
		{"node.removed", "$id is no longer a member", "A node is no longer a member of the cluster.", NodeEvent{}},
		{"node.off", "changes no longer wait for $id", "Changes no longer wait for a node: an operator declared that nobody asks it.", NodeEvent{}},
		{"node.on", "changes wait for $id again", "Changes wait for a node again.", NodeEvent{}},

		{"zone.added", "zone $zone added, contact $contact", "A platform zone was added.", ZoneEvent{}},
		{"zone.changed", "zone $zone has the contact $contact", "A platform zone has another contact.", ZoneEvent{}},
		{"zone.unresolvable", "zone $zone does not resolve, so signing moves to another zone", "Resolvers cannot find a platform zone: signing moves to keys in the others.", ZoneEvent{}},
		{"zone.resolvable", "zone $zone resolves again", "Resolvers find a platform zone again.", ZoneEvent{}},
		{"zone.records_changed", "records of zone $zone changed: $records", "An operator's records in a platform zone changed.", RecordsEvent{}},
		{"zone.removed", "zone $zone removed", "A platform zone was removed.", ZoneEvent{}},

		{"nameserver.added", "$label added, at $addresses", "A name server was added.", NameServerEvent{}},
		{"nameserver.changed", "$label has the addresses $addresses", "A name server has other addresses.", NameServerEvent{}},
		{"nameserver.removed", "$label removed", "A name server was removed.", NameServerEvent{}},

		{"secondary.added", "secondary $name added, at $addresses", "A secondary was added: a name server that other software runs.", SecondaryEvent{}},
		{"secondary.changed", "secondary $name has the addresses $addresses[, and moves to $next][$off, and is off][, and has been leaving since $leaving_at]", "A secondary has other addresses or another key, was declared off or on, or is leaving.", SecondaryEvent{}},
		{"secondary.listed", "secondary $name is in the NS records", "A secondary answers all platform zones, and is in their NS records from now on.", SecondaryEvent{}},
		{"secondary.removed", "secondary $name removed", "A secondary was removed.", SecondaryEvent{}},

		{"pool.added", "pool $id added", "A pool was added.", PoolEvent{}},
		{"pool.changed", "pool $id changed[: SPF $spf $spf_all][, MX $mx]", "A pool changed, and with it what DNS answers for its domains.", PoolEvent{}},
		{"pool.also_signs_changed", "what else signs the mail of pool $id changed[: $also_signs]", "The platform domain that also signs the pool's mail was changed or removed.", PoolEvent{}},
		{"pool.tenant_changed", "tenants of pool $id changed: $tenant[$out, taken out]", "A tenant was added to or removed from a pool's allowed tenants.", PoolTenantEvent{}},
		{"pool.removed", "pool $id removed", "A pool was removed.", PoolEvent{}},

		{"tenant.added", "tenant $id added", "A tenant was added.", TenantEvent{}},
		{"tenant.changed", "tenant $id has at most $max_domains domains, $max_bytes bytes, $max_changes changes an hour", "A tenant's name or limits changed, or the origins that may embed its set-up pages.", TenantEvent{}},
		{"tenant.suspended", "tenant $id suspended", "A tenant was suspended: its domains get no keys to sign with.", TenantEvent{}},
		{"tenant.appearance_changed", "its customers' set-up page looks different[: $name]", "A tenant's appearance was customized, or reset to the platform's.", AppearanceEvent{}},
		{"tenant.resumed", "tenant $id resumed", "A tenant is no longer suspended.", TenantEvent{}},

		{"vendor.changed", "mail vendor $name[ has a problem: $problem][, $message]", "An account at a mail vendor, such as Amazon SES, has a problem that concerns all of its domains. If problem is absent, it is resolved.", VendorAccountEvent{}},
		{"vendor.removed", "mail vendor $name forgotten: old keys may be revoked that it still signs with", "An operator had authd forget a mail vendor, whose account is gone.", SignerEvent{}},

		{"token.added", "token $id added, scope $scope[, for $note]", "An access token was made.", TokenEvent{}},
		{"token.revoked", "token $id revoked[: $note]", "An access token was revoked.", TokenEvent{}},

		{"webhook.added", "webhook $id added: events go to $url", "A webhook was added.", WebhookEvent{}},
		{"webhook.removed", "webhook $id removed", "A webhook was removed.", WebhookEvent{}},
		{"webhook.secret_rotated", "webhook $id has a new secret", "A webhook has a new secret. For a day, the old one signs too.", WebhookEvent{}},
		{"webhook.resumed", "webhook $id continues[ after event $after]", "Somebody made a webhook continue at once, perhaps from another event.", WebhookEvent{}},
		{"webhook.disabled", "webhook $id disabled: $disabled", "A webhook gets no more events until somebody resumes it.", WebhookEvent{}},

		{"domain.added", "added, $mode, in pool $pool", "A tenant claimed a domain. Its first keys have no events of their own.", DomainEvent{}},
		{"domain.changed", "changed, in pool $pool", "A domain's mode, pool, DMARC policy or labels changed, or the limit on the names that it signs for.", DomainEvent{}},
		{"domain.records_changed", "extra records changed[: $records]", "Extra records of a delegated domain changed.", RecordsEvent{}},
		{"domain.verified", "verified", "The customer's records point to authd, and prove that the domain belongs to this tenant. A key signs. Sent each time a domain becomes ready, also right after it was added, restored or given to this tenant.", DomainEvent{}},
		{"domain.degraded", "degraded[, missing $missing][, wrong $wrong][$unresolvable, its name servers do not answer]", "A verified domain's records are gone from the customer's DNS, or its name servers do not answer.", DomainEvent{}},
		{"domain.lost", "lost, and signs no more[, missing $missing][, wrong $wrong]", "The records have been gone for three days, or point to another tenant's domain. The domain signs no more.", DomainEvent{}},
		{"domain.dns_changed", "the customer's DNS changed[, missing $missing][, wrong $wrong]", "The customer's DNS changed, and the domain's state did not. Also sent when the records were found and no key signs yet: domain.verified follows.", DomainEvent{}},
		{"domain.moved", "belongs to tenant $tenant now", "An admin gave the domain to this tenant. Another tenant had it before.", DomainEvent{}},
		{"domain.given_away", "no longer belongs to tenant $tenant", "An admin gave the domain to another tenant. The data shows the domain before the move.", DomainEvent{}},
		{"domain.vendor_changed", "$state at mail vendor $vendor[: $reason][; mail can go through $ready_at]", "A domain's state changed at a mail vendor, such as Amazon SES. Once it is ready, mail can be sent through that vendor.", VendorEvent{}},
		{"domain.mail_fails", "mail with key $selector fails[$new_key, which is new], says $receiver, where mail passed before", "DMARC reports show that much or most mail now fails DKIM at a receiver where it used to pass. Sent at most once per key.", DKIMFailureEvent{}},
		{"domain.link_added", "new link to the set-up page, until $expires_at", "Somebody made a link to the domain's set-up page.", SetupLinkEvent{}},
		{"domain.link_wanted", "the customer asks for a new link to the set-up page", "A customer's set-up link has ended, and they asked for a new one there. Sent once a day at most, however often they ask.", SetupLinkEvent{}},
		{"domain.links_revoked", "all links to the set-up page ended", "All links to the domain's set-up page ended.", SetupLinkEvent{}},
		{"domain.leaving", "leaving, and signs no more[, ends at $gone_at]", "A domain is about to end. Nothing signs for it any more. It can be restored until gone_at.", DomainEvent{}},
		{"domain.restored", "restored", "A leaving domain was restored.", DomainEvent{}},
		{"domain.removed", "removed", "A domain ended. Only its ID is kept, so that nobody can use it again.", DomainEvent{}},

		{"key.published", "key $selector published" + keyEventMessageSuffix, "DNS answers with a new key. It does not sign yet.", KeyEvent{}},
		{"key.confirmed", "every node answers with key $selector" + keyEventMessageSuffix, "Every node answers with a standby key.", KeyEvent{}},
		{"key.activated", "key $selector signs" + keyEventMessageSuffix, "A key signs from now on.", KeyEvent{}},
		{"key.retired", "key $selector no longer signs[, stays until $retired_until]" + keyEventMessageSuffix, "A key stopped signing but stays in DNS, or its time in DNS was extended.", KeyEvent{}},
		{"key.revoked", "key $selector revoked" + keyEventMessageSuffix, "DNS answers with an empty key: what it signed fails from now on.", KeyEvent{}},
		{"key.removed", "key $selector removed" + keyEventMessageSuffix, "A revoked key's record is gone.", KeyEvent{}},
		{"key.replacing", "[key $selector ]will be replaced" + keyEventMessageSuffix, "A key is to be replaced as soon as the next one is ready.", KeyEvent{}},
		{"key.kept", "key $selector stays" + keyEventMessageSuffix, "A key that was to be replaced stays.", KeyEvent{}},
		{"key.needs_record", "key $selector signs on, because the customer has to add a record for the next one[: $missing]" + keyEventMessageSuffix, "The next key cannot sign before the customer adds a DNS record. This comes when a third of the key's time is left: a month, if keys rotate every 90 days. If an operator wants a new key now, it comes at once. The event names the key that signs until then.", KeyEvent{}},

		{"rotation.started", "rotation $id started[$drill, drill][$emergency, emergency]", "A rotation of many domains began.", RotationEvent{}},
		{"rotation.paused", "rotation $id paused", "A rotation was paused, or rests between two stages.", RotationEvent{}},
		{"rotation.resumed", "rotation $id resumed", "A rotation continues.", RotationEvent{}},
		{"rotation.aborted", "rotation $id aborted", "A rotation was ended early.", RotationEvent{}},
		{"rotation.rolled_back", "rotation $id is being rolled back", "A rotation is being taken back.", RotationEvent{}},
		{"rotation.done", "rotation $id done", "A rotation has dealt with all of its domains.", RotationEvent{}},
	}
}

// A MessagePart is a fragment of an event's description. IsValue is true if the text is a value
// from the event's data, such as a name.
type MessagePart struct {
	Text    string
	IsValue bool
}

// MessageParts returns a description of e for people. It does not include the domain, which is a
// separate field of the event.
func (e *Event) MessageParts() (parts []MessagePart) {
	var data map[string]any
	template := lookupEventType(e.Type).Message
	if json.Unmarshal(e.Data, &data) != nil || template == "" { // a type from a newer server
		return []MessagePart{{e.Type + " " + string(e.Data), false}}
	}
	if e.Tenant != "" {
		data["tenant"] = e.Tenant
	}
	for template != "" {
		required, rest, _ := strings.Cut(template, "[")
		optional, after, _ := strings.Cut(rest, "]")
		expanded, _ := expandTemplate(required, data)
		parts = append(parts, expanded...)
		if expanded, complete := expandTemplate(optional, data); complete {
			parts = append(parts, expanded...)
		}
		template = after
	}
	if data["truncated"] == true {
		parts = append(parts, MessagePart{", and more", false})
	}
	return parts
}

func lookupEventType(name string) EventType {
	for _, t := range EventTypes() {
		if t.Name == name {
			return t
		}
	}
	return EventType{}
}

// expandTemplate replaces each $name in template with that field of data. complete reports whether
// all the fields were present.
func expandTemplate(template string, data map[string]any) (parts []MessagePart, complete bool) {
	complete = true
	for template != "" {
		text, rest, hasField := strings.Cut(template, "$")
		if text != "" {
			parts = append(parts, MessagePart{text, false})
		}
		if !hasField {
			break
		}
		template = strings.TrimLeft(rest, "abcdefghijklmnopqrstuvwxyz_")
		value, ok := data[rest[:len(rest)-len(template)]]
		complete = complete && ok
		if value != true {
			parts = append(parts, MessagePart{formatEventValue(value), true})
		}
	}
	return parts, complete
}

// formatEventValue formats one field of an event's data. It returns "-" for an absent field.
func formatEventValue(value any) string {
	switch v := value.(type) {
	case nil:
		return "-"
	case []any:
		var items []string
		for _, item := range v {
			items = append(items, formatEventValue(item))
		}
		return strings.Join(items, " ")
	case map[string]any: // a ChangedRecord
		if v["values"] == nil {
			return fmt.Sprintf("%v %v removed", v["name"], v["type"])
		}
		return fmt.Sprintf("%v %v has %v", v["name"], v["type"], v["values"])
	case float64:
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprint(value)
}
