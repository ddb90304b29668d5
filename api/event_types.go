package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// An EventType describes one type of [Event].
type EventType struct {
	Name string
	// MessageTemplate is the template of a short description for people. $name is replaced with
	// that field of the event's data. Text in square brackets is omitted if a field in it is
	// absent. A boolean field produces no text of its own, as in "[$marked_down, and is off]".
	MessageTemplate string
	Doc             string // description for the API documentation
	DataPrototype   any    // zero value of the type that Event.Data decodes into
}

// EventTypes returns the table of all event types. External programs depend on it, so a type is
// never renamed and never changes its meaning. A new type needs an entry here and a call of Emit in
// cluster/state. Tests check that the two agree, and that all other code uses only these names.
func EventTypes() []EventType {
	return []EventType{
		{"cluster.settings_updated", "cluster settings updated", "The cluster's settings changed.", ClusterEvent{}},
		{"cluster.storage_version_updated", "storage version set to $storage_version[$pinned, pinned]", "The storage version was raised, or an operator pinned it.", StorageVersionEvent{}},
		{"cluster.kek_rotated", "KEK rotated to version $kek_version", "A different version of the key-encryption key now encrypts private keys.", ClusterEvent{}},
		{"cluster.ca_updated", "CA for node certificates updated", "The CA that issues the nodes' certificates was set, or its key was re-encrypted.", ClusterEvent{}},
		{"cluster.cookie_secret_rotated", "DNS cookie secret rotated", "The secret for DNS cookies was replaced.", ClusterEvent{}},
		{"cluster.secret_updated", "secret $name updated", "A platform secret was added or replaced.", ClusterSecretEvent{}},
		{"cluster.appearance_updated", "platform appearance updated", "The platform's customer-facing appearance changed.", AppearanceEvent{}},
		{"cluster.leadership_transferred", "leadership transferred to $node", "An operator transferred leadership to another node.", ClusterEvent{}},
		{"cluster.restored", "cluster restored from a backup", "The entire state was restored from a backup. Clients must read all resources again.", ClusterEvent{}},
		{"cluster.recovered", "cluster recovered from node $node[, deleting nodes $removed_nodes]", "An operator rebuilt the cluster from a single node.", ClusterEvent{}},
		{"cluster.time_confirmed", "jump of cluster time confirmed", "An operator confirmed that the nodes' clocks are correct, and cluster time jumped to them.", ClusterEvent{}},

		{"node.invited", "join token added for $peer_address", "A join token was added for a node.", NodeEvent{}},
		{"node.join_token_used", "node $id used its join token", "A node redeemed its join token.", NodeEvent{}},
		{"node.join_ended", "node $id is no longer joining", "A new node caught up, or was deleted before it did.", NodeEvent{}},
		{"node.updated", "node $id moved to $peer_address", "An operator set the address of a node.", NodeEvent{}},
		{"node.deleted", "node $id deleted", "A node was deleted from the cluster.", NodeEvent{}},
		{"node.marked_down", "node $id marked down", "An operator marked a node down, declaring that it receives no queries. Changes no longer wait for it.", NodeEvent{}},
		{"node.marked_up", "node $id marked up", "A node is no longer marked down. Changes wait for it again.", NodeEvent{}},

		{"zone.added", "zone $zone added, contact $contact", "A platform zone was added.", ZoneEvent{}},
		{"zone.updated", "zone $zone updated", "A platform zone's contact changed.", ZoneEvent{}},
		{"zone.unresolvable", "zone $zone does not resolve, signing switches to another zone", "A platform zone no longer resolves. Signing switches to keys in the other platform zones.", ZoneEvent{}},
		{"zone.resolvable", "zone $zone resolves again", "A platform zone resolves again.", ZoneEvent{}},
		{"zone.records_updated", "records of zone $zone updated", "The operator's records in a platform zone changed.", RecordsEvent{}},
		{"zone.deleted", "zone $zone deleted", "A platform zone was deleted.", ZoneEvent{}},

		{"nameserver.added", "name server $name added at $addresses", "A name server was added.", NameServerEvent{}},
		{"nameserver.updated", "name server $name updated", "A name server's addresses changed.", NameServerEvent{}},
		{"nameserver.deleted", "name server $name deleted", "A name server was deleted.", NameServerEvent{}},

		{"secondary.added", "secondary $name added at $addresses", "A secondary name server was added.", SecondaryEvent{}},
		{"secondary.updated", "secondary $name updated, addresses $addresses[, moving to $pending_addresses][$marked_down, marked down][, deleting since $removed_from_ns_at]", "A secondary's addresses or key changed, it was marked down or up, or its deletion began.", SecondaryEvent{}},
		{"secondary.added_to_ns_records", "secondary $name added to the NS records", "A secondary serves all platform zones and was added to their NS records.", SecondaryEvent{}},
		{"secondary.deleted", "secondary $name deleted", "A secondary was deleted.", SecondaryEvent{}},

		{"pool.added", "pool $id added", "A pool was added.", PoolEvent{}},
		{"pool.updated", "pool $id updated", "A pool changed, which affects the DNS answers for its domains.", PoolEvent{}},
		{"pool.cosigning_domain_updated", "cosigning domain of pool $id updated[: $cosigning_domain]", "The platform domain that also signs the pool's mail was changed or removed.", PoolEvent{}},
		{"pool.deleted", "pool $id deleted", "A pool was deleted.", PoolEvent{}},

		{"tenant.added", "tenant $id added", "A tenant was added.", TenantEvent{}},
		{"tenant.updated", "tenant $id updated", "A tenant's name, pool, language or origins allowed to embed its setup pages changed.", TenantEvent{}},
		{"tenant.suspended", "tenant $id suspended", "A tenant was suspended. Signing keys are no longer delivered for its domains.", TenantEvent{}},
		{"tenant.appearance_updated", "tenant appearance updated", "A tenant's appearance was customized, or reset to the platform's.", AppearanceEvent{}},
		{"tenant.resumed", "tenant $id resumed", "A tenant is no longer suspended.", TenantEvent{}},

		{"token.added", "token $id added, role $role[, note $note]", "An access token was added.", TokenEvent{}},
		{"token.revoked", "token $id revoked[: $note]", "An access token was revoked.", TokenEvent{}},

		{"webhook.added", "webhook $id added for $url", "A webhook was added.", WebhookEvent{}},
		{"webhook.deleted", "webhook $id deleted", "A webhook was deleted.", WebhookEvent{}},
		{"webhook.secret_rotated", "secret of webhook $id rotated", "A webhook's secret was rotated. For one day, messages are also signed with the previous secret.", WebhookEvent{}},
		{"webhook.resumed", "webhook $id resumed[ after event $delivered_through_seq]", "Delivery to a webhook was resumed manually, possibly from a different event.", WebhookEvent{}},
		{"webhook.disabled", "webhook $id disabled: $disabled_reason", "A webhook was disabled. It receives no events until it is resumed.", WebhookEvent{}},

		{"domain.added", "added in $mode mode, pool $pool", "A tenant added a domain. No separate events are emitted for its initial keys.", DomainEvent{}},
		{"domain.updated", "updated, pool $pool",
			"A domain's mode, pool, DMARC policy, From domains or signing scope changed.", DomainEvent{}},
		{"domain.records_updated", "extra records updated[: $records]", "The extra records of a delegated domain changed.", RecordsEvent{}},
		{"domain.verified", "verified",
			"The customer's records point to authd, which proves that the domain belongs to this tenant. " +
				"Its status tells whether it can send yet.",
			DomainEvent{}},
		{"domain.lost", "lost, signing stopped", "A domain's records have been missing for three days or point to " +
			"another tenant's domain. Signing has stopped.", DomainEvent{}},
		{"domain.transferred_in", "transferred to tenant $tenant", "An admin transferred the domain to this tenant from another tenant.", DomainEvent{}},
		{"domain.transferred_out", "transferred away from tenant $tenant", "An admin transferred the domain to another tenant. The data describes the domain before the transfer.", DomainEvent{}},
		{"domain.problems_changed", "status $status[: $problems]",
			"A domain's list of problems changed. Contact the customer if its status is needs_customer.",
			DomainEvent{}},
		{"domain.dkim_failing", "$receiver reports new DKIM failures for key $selector[$key_is_new (recently activated)]", "DMARC reports show that much or most mail now fails DKIM at a receiver where it used to pass. Sent at most once per key.", DKIMFailureEvent{}},
		{"domain.setup_link_added", "setup link added, expires at $expires_at", "A setup link was added for the domain.", SetupLinkEvent{}},
		{"domain.setup_link_requested", "customer requested a new setup link", "A customer whose setup link is no longer valid requested a new one. Emitted at most once a day.", SetupLinkEvent{}},
		{"domain.setup_links_revoked", "all setup links revoked", "All setup links for the domain were revoked.", SetupLinkEvent{}},
		{"domain.deletion_scheduled", "scheduled for deletion[ at $delete_at], signing stopped", "A domain was scheduled for deletion, and signing has stopped. It can be restored until delete_at.", DomainEvent{}},
		{"domain.restored", "restored", "A domain that was scheduled for deletion was restored.", DomainEvent{}},
		{"domain.deleted", "deleted", "A domain was permanently deleted. Only its ID is retained, to prevent reuse.", DomainEvent{}},

		{"key.published", "key $selector published", "A new key is in DNS. It does not sign yet.", KeyEvent{}},
		{"key.activated", "key $selector activated", "A key now signs mail.", KeyEvent{}},
		{"key.retired", "key $selector retired[$leaked, leaked]", "A key no longer signs, but verifies.", KeyEvent{}},
		{"key.revoked", "key $selector revoked[$leaked, leaked]", "A key was removed from its record.", KeyEvent{}},
		{"key.rotation_scheduled", "rotation scheduled for key $selector", "A key is to be replaced.", KeyEvent{}},

		{"rotation.started", "rotation $id started[$emergency, emergency]", "A rotation started.", RotationEvent{}},
		{"rotation.finished", "rotation $id finished[$canceled, canceled]", "A rotation ended.", RotationEvent{}},
	}
}

// An EventMessagePart is a fragment of an event's description. IsValue is true if the text is a
// value from the event's data, such as a name.
type EventMessagePart struct {
	Text    string
	IsValue bool
}

// MessageParts returns a description of e for people. It does not include the domain, which is a
// separate field of the event.
func (e *Event) MessageParts() (parts []EventMessagePart) {
	var data map[string]any
	template := lookupEventType(e.Type).MessageTemplate
	if json.Unmarshal(e.Data, &data) != nil || template == "" { // a type from a newer server
		return []EventMessagePart{{e.Type + " " + string(e.Data), false}}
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
	var common CommonEventData
	if json.Unmarshal(e.Data, &common) == nil && common.Change != nil && common.Change.Before != nil {
		return append(parts, common.Change.messageParts()...)
	}
	if common.Truncated {
		parts = append(parts, EventMessagePart{", and more", false})
	}
	return parts
}

// messageParts describes each field as "; name: old -> new".
func (c *Change) messageParts() (parts []EventMessagePart) {
	value := func(text string) EventMessagePart { return EventMessagePart{cmp.Or(text, "(none)"), text != ""} }
	for _, name := range slices.Sorted(maps.Keys(c.Before)) {
		parts = append(parts, EventMessagePart{"; " + name + ": ", false}, value(c.Before[name]))
		if c.After != nil {
			parts = append(parts, EventMessagePart{" -> ", false}, value(c.After[name]))
		}
	}
	if c.OmittedFields > 0 {
		parts = append(parts, EventMessagePart{fmt.Sprintf("; %d more not recorded", c.OmittedFields), false})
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
func expandTemplate(template string, data map[string]any) (parts []EventMessagePart, complete bool) {
	complete = true
	for template != "" {
		text, rest, hasField := strings.Cut(template, "$")
		if text != "" {
			parts = append(parts, EventMessagePart{text, false})
		}
		if !hasField {
			break
		}
		template = strings.TrimLeft(rest, "abcdefghijklmnopqrstuvwxyz_")
		value, ok := data[rest[:len(rest)-len(template)]]
		complete = complete && ok
		if value != true {
			parts = append(parts, EventMessagePart{formatEventValue(value), true})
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
			return fmt.Sprintf("%v %v deleted", v["name"], v["type"])
		}
		return fmt.Sprintf("%v %v (values: %v)", v["name"], v["type"], v["values"])
	case float64:
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprint(value)
}
