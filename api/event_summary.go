package api

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/api/english"
)

// eventHeadlines has the first sentence for the types of events that do not merely add, update or
// delete an object.
var eventHeadlines = map[string]string{
	EventDomainVerified:        "The domain was verified",
	EventDomainProblemsChanged: "The domain's problems changed",
	EventDomainNeedsRepair:     "The domain needs a repair",
	EventDomainDeleted:         "The domain was deleted",
	EventDomainPurged:          "The domain was purged",
	string(ObjectSettings):     "The settings were updated",
	string(ObjectRecords):      "Records were updated",
}

// valueSentences has the sentences for certain values of fields. An empty one omits the field.
var valueSentences = map[string]string{
	"status=ready":          "It is ready",
	"status=waiting":        "It is waiting, and nobody needs to act",
	"status=needs_customer": "The customer must act",
	"status=needs_operator": "The operator must act",
	"state=pending":         "It is pending",
	"state=verified":        "It is verified",
	"state=lost":            "It is lost",
	"state=deleting":        "It can be restored until it is purged",
	"can_send=true":         "Its mail can still be sent",
	"has_records=true":      "Its records were found",
	"has_records=false":     "Its records are missing",
	"suspended=true":        "It is suspended",
	"suspended=false":       "It is no longer suspended",
	"marked_down=true":      "It is marked down",
	"marked_down=false":     "It is no longer marked down",
	"down=true":             "It is marked down",
	"down=false":            "It is no longer marked down",
	"in_ns_records=true":    "It is in the NS records",
	"in_ns_records=false":   "It has left the NS records",
	"unresolvable=true":     "Receivers cannot resolve it",
	"unresolvable=false":    "Receivers can resolve it again",
	"joining=false":         "It has finished joining",
	"voter=true":            "It may vote",
	"restored_from=backup":  "It was restored from a backup",
	"all=true":              "It covers all domains",
	"stop_signing=true":     "Stolen keys stop signing at once",
	"emergency=true":        "",
	"canceled=true":         "",
}

// fieldSentences has the formats of the sentences for any value of certain fields.
var fieldSentences = map[string]string{
	"problems":       "Its problems are now %s",
	"records":        "The affected records are %s",
	"domains":        "The number of its domains was %s",
	"recovered_from": "It was recovered from the node %s",
	"removed_nodes":  "That removed %s",
}

// eventWords has the words for the objects and fields whose names do not read well.
var eventWords = map[string]string{
	"nameserver":            "name server",
	"spf":                   "SPF list",
	"mx":                    "MX hosts",
	"dmarc_policy":          "DMARC policy",
	"dkim_selectors":        "DKIM selectors",
	"kek_version":           "KEK version",
	"from_domains":          "From domains",
	"return_path_domain":    "bounce host",
	"tracking_domain":       "link host",
	"tracking":              "link targets",
	"cosigning_domain":      "domain for the second signature",
	"delete_at":             "deletion time",
	"expires_at":            "expiry time",
	"signing_scope":         "top name to sign for",
	"delivered_through_seq": "last delivered event",
}

func wordsFor(name string) string {
	return cmp.Or(eventWords[name], strings.ReplaceAll(name, "_", " "))
}

// conditionalForms has pairs of a phrase in this file's sentences and its conditional. The first
// pair that matches at a position applies.
var conditionalForms = []string{
	" is no longer ", " would no longer be ",
	" are now ", " would be ",
	" is ", " would be ",
	" are ", " would be ",
	" was ", " would be ",
	" were ", " would be ",
	" has left ", " would leave ",
	" has ", " would have ",
	"It had ", "It now has ", // an object that would be deleted
	" had ", " would have ",
	" cannot ", " could not ",
	" can ", " could ",
	" may ", " could ",
	" must ", " would have to ",
	" until it is ", " until it is ",
	" no longer signs", " would no longer sign",
	" began ", " would begin ",
	" changed", " would change",
	" covers ", " would cover ",
	" finished", " would finish",
	" needs ", " would need ",
	" removed ", " would remove ",
	" started", " would start",
	" stop ", " would stop ",
}

// A phraser formats a sentence about an event, like [fmt.Sprintf]. The one for previews first
// rewrites the verbs in format, so that "was deleted" becomes "would be deleted". It does not
// rewrite the arguments.
type phraser func(format string, args ...any) string

// Summary describes the change in sentences, as in "Tenant acme was updated. It is suspended." It
// does not name the event's domain.
func (e Event) Summary() string { return e.summarize(fmt.Sprintf) }

func (e Event) summarize(say phraser) string {
	data := e.Decode()
	if data.Key != nil {
		return summarizeKeyEvent(say, data)
	}
	c := data.Change
	if c.Object == ObjectDKIMFailure {
		return summarizeDKIMFailure(c.After)
	}
	sentences := []string{e.headline(say, data)}
	var properties []string // of an object that was added or deleted
	values, verb := c.After, say("It has ")
	if values == nil {
		values, verb = c.Before, say("It had ")
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		value, label := values[name], wordsFor(name)
		if strings.Contains(name, " ") {
			label = "record " + name // the name consists of an owner and a type
		}
		sentence, hasSentence := valueSentences[name+"="+value]
		isOption := value == "true" || value == "false"
		switch {
		case hasSentence && c.After != nil:
			sentences = append(sentences, say(sentence))
		case fieldSentences[name] != "":
			sentences = append(sentences, say(fieldSentences[name], value))
		case name == "verified_at": // the verification has an event of its own
		case name == "delete_at" && c.After["state"] == "pending":
			// A setup link postpones the deletion without an event, so this date is soon false.
		case name == "expires_at" && c.Object == ObjectSetupLink:
			// A domain's first link records that same date, and its event looks like a later link's.
		case isOption && c.Updates(name):
			state := map[string]string{"true": "on", "false": "off"}[value]
			sentences = append(sentences, say("The option %q was turned %s", label, state))
		case isOption:
			properties = append(properties, fmt.Sprintf("the option %q", label))
		case c.Updates(name) && c.Before[name] == "":
			sentences = append(sentences, say("The %s changed to %s", label, quoteValue(value)))
		case c.Updates(name):
			from, to := quoteValue(c.Before[name]), quoteValue(value)
			sentences = append(sentences, say("The %s changed from %s to %s", label, from, to))
		default:
			properties = append(properties, "the "+label+" "+quoteValue(value))
		}
	}
	if n := len(properties); n > 1 {
		sentences = append(sentences, verb+strings.Join(properties[:n-1], ", ")+" and "+properties[n-1])
	} else if n == 1 {
		sentences = append(sentences, verb+properties[0])
	}
	if c.OmittedFields > 0 {
		sentences = append(sentences, say("The log had no room for %s", english.Count(c.OmittedFields, "more change")))
	}
	return strings.Join(slices.DeleteFunc(sentences, func(s string) bool { return s == "" }), ". ") + "."
}

// headline returns the sentence that says what happened to which object, without a period.
func (e Event) headline(say phraser, data EventData) string {
	c := data.Change
	if text, ok := eventHeadlines[e.Type]; ok && c.ID == "" {
		return say(text)
	}
	object, _, _ := strings.Cut(e.Type, ".")
	subject := "The " + wordsFor(object)
	if c.ID != "" {
		subject += " " + c.ID
	}
	if r := data.Rotation; r != nil && r.Emergency {
		subject = "The emergency rotation " + c.ID
	}
	switch {
	case c.Object == ObjectRecords:
		return say("Records in %s were updated", c.ID)
	case data.Rotation != nil && data.Rotation.Canceled:
		return say("%s was canceled", subject)
	case e.Type == EventRotationStarted:
		return say("%s started", subject)
	case e.Type == EventRotationFinished && data.Rotation != nil && data.Rotation.Emergency:
		return say("%s has no more keys to replace", subject) // the stolen ones may still be in DNS
	case e.Type == EventRotationFinished:
		return say("%s finished", subject)
	case c.Before == nil:
		return say("%s was added", subject)
	case c.After == nil && c.Object == ObjectToken:
		return say("%s was revoked", subject)
	case c.After == nil:
		return say("%s was deleted", subject)
	}
	return say("%s was updated", subject)
}

// quoteValue marks where a value of several words begins and ends.
func quoteValue(value string) string {
	if strings.Contains(value, " ") && !strings.HasPrefix(value, `"`) {
		return `"` + value + `"`
	}
	return cmp.Or(value, "none")
}

func summarizeKeyEvent(say phraser, data EventData) string {
	key := "key " + data.Key.Selector
	if data.Key.Leaked {
		key = "stolen " + key
	} else if data.After["imported"] != "" {
		key = "imported " + key
	}
	switch stage := KeyStage(data.After["stage"]); {
	case data.After == nil:
		return say("The %s was revoked.", key)
	case stage == KeyStandby:
		return say("The %s was published as the next key.", key)
	case stage == KeyActive:
		return say("The %s began to sign.", key)
	case stage == KeyRetired:
		return say("The %s no longer signs.", key)
	}
	return say("A rotation of the %s was requested.", key)
}

func summarizeDKIMFailure(report map[string]string) string {
	key := "key " + report["selector"]
	if report["key_is_new"] != "" {
		key = "new " + key
	}
	return fmt.Sprintf("The receiver %s reported DKIM results for the %s: %s failed, and %s passed.",
		report["receiver"], key, report["failed_messages"], report["passed_messages"])
}

// Describe is like [Event.Summary], but begins with the event's domain, if it has one.
func (e Event) Describe() string { return e.describe(fmt.Sprintf) }

// Preview is like [Event.Describe] for a change that has not been made, as in "The tenant acme
// would be deleted."
func (e Event) Preview() string {
	conditional := strings.NewReplacer(conditionalForms...)
	return e.describe(func(format string, args ...any) string {
		return fmt.Sprintf(conditional.Replace(format), args...)
	})
}

func (e Event) describe(say phraser) string {
	if e.Domain == "" {
		return e.summarize(say)
	}
	return e.Domain + ": " + e.summarize(say)
}
