package adversary

// This file generates the adversary's calls from the OpenAPI document. The generator knows the
// names of fields, but not the effects of operations.

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"authd/internal/apiserver/servertest"
)

// A jsonObject is a JSON object.
type jsonObject = map[string]any

// sampleDigest is a well-formed SHA-256 digest in base64.
const sampleDigest = "47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="

// An openAPIOperation is the part of an OpenAPI operation that is needed to call it.
type openAPIOperation struct {
	method, path  string
	schemasByName map[string]*jsonSchema

	Parameters []struct {
		Name, In string
		Schema   *jsonSchema
	}
	RequestBody struct {
		Content map[string]struct{ Schema *jsonSchema }
	}
}

type jsonSchema struct {
	Ref        string `json:"$ref"`
	Type       any    // a name, or a list of names
	Enum       []any
	Required   []string
	Properties map[string]*jsonSchema
	Items      *jsonSchema
}

// readOperations returns the operations of all OpenAPI documents in a fixed order.
func readOperations(env *servertest.Env) (all []openAPIOperation) {
	var doc struct {
		Paths      map[string]map[string]openAPIOperation
		Components struct{ Schemas map[string]*jsonSchema }
	}
	if err := json.Unmarshal(servertest.MergedOpenAPIDocument(), &doc); err != nil {
		env.Fatal(err)
	}
	delete(doc.Paths, "/openapi.json") // its responses are large and constant
	for _, path := range slices.Sorted(maps.Keys(doc.Paths)) {
		for _, method := range slices.Sorted(maps.Keys(doc.Paths[path])) {
			op := doc.Paths[path][method]
			op.method = strings.ToUpper(method)
			op.path = path
			op.schemasByName = doc.Components.Schemas
			all = append(all, op)
		}
	}
	return all
}

// pickOperation returns a random operation. It prefers those in a.useful, and among them those with
// a body, which can carry the adversary's keys and records.
func (a *attack) pickOperation() openAPIOperation {
	if len(a.preferredOperations) == 0 || a.random.IntN(10) == 0 {
		return pickOne(a.random, a.operations...)
	}
	op := pickOne(a.random, a.preferredOperations...)
	for range 3 {
		if op.RequestBody.Content == nil {
			op = pickOne(a.random, a.preferredOperations...)
		}
	}
	return op
}

// callWithRandomArgs calls op with random arguments, sometimes with a credential from an earlier
// reply.
func (a *attack) callWithRandomArgs(op openAPIOperation) servertest.Response {
	g := argumentGenerator{
		attack:        a,
		schemasByName: op.schemasByName,
		domain:        pickOne(a.random, a.targetDomainNames...),
		recordType:    pickOne(a.random, "TXT", "TXT", "TXT", "TXT", "CNAME", "CNAME", "NS", "DNAME"),
	}
	if a.random.IntN(2) == 0 {
		g.domain = a.preferredDomain
	}
	path, query := op.path, url.Values{}
	for _, p := range op.Parameters {
		switch {
		case p.In == "path":
			text := fmt.Sprint(g.randomValue(p.Name, p.Schema))
			if d, ok := a.initialDomainFor(text); ok && a.random.IntN(3) == 0 {
				text = d.ID
			}
			path = strings.Replace(path, "{"+p.Name+"}", url.PathEscape(text), 1)
		case p.In == "query" && a.random.IntN(8) == 0:
			query.Set(p.Name, fmt.Sprint(g.randomValue(p.Name, p.Schema)))
		}
	}
	if len(query) > 0 {
		path += "?" + query.Encode()
	}
	var body jsonObject
	if content, ok := op.RequestBody.Content["application/json"]; ok {
		body, _ = g.randomValue("", content.Schema).(jsonObject)
	}
	credential := a.credentials[0]
	if a.random.IntN(10) == 0 {
		credential = pickOne(a.random, a.credentials...)
	}
	return a.callWithCredential(credential, op.method, path, body)
}

// callAsAdversary makes a call with the adversary's own credential.
func (a *attack) callAsAdversary(method, path string, body jsonObject) {
	a.callWithCredential(a.credentials[0], method, path, body)
}

var (
	idOrCredentialPattern = regexp.MustCompile(`"(id|token|secret)": ?"([^"]+)"`)
	longBase64Pattern     = regexp.MustCompile(`[A-Za-z0-9+/\\]{60,}`)
)

// callWithCredential makes a call and collects the keys, IDs and credentials in the response. If
// the call had an effect, it checks which victims the adversary can now impersonate.
func (a *attack) callWithCredential(credential, method, path string, body jsonObject) servertest.Response {
	a.AdvanceTime(time.Second) // stay below the rate limits
	before := a.State()
	index := before.Index()
	signers := len(a.signers)
	held := len(a.replica.held)
	reply := a.send(credential, method, path, body)
	a.checkTenantRules(before, method+" "+path)
	a.numCalls++
	a.collectPrivateKeys(reply.Body.String())
	if reply.Code < 300 {
		a.numAcceptedCalls++
		a.collectIDsAndCredentials(reply.Body.String())
		if body["digest"] != nil {
			a.addRemoteSigner(credential, method, path, body)
		}
	}
	changed := reply.Code < 300 && a.State().Index() != index || len(a.signers) != signers
	if changed || len(a.replica.held) != held {
		a.logf("adversary: %s %s %s = %d",
			method, path, longBase64Pattern.ReplaceAllString(encodeBody(body), "…"), reply.Code)
	}
	if changed {
		a.checkForgeries()
	}
	return reply
}

func (a *attack) send(credential, method, path string, body jsonObject) servertest.Response {
	a.Tokens["adversary"] = credential
	return a.DoAs("adversary", method, path, encodeBody(body))
}

func encodeBody(body jsonObject) string {
	if body == nil {
		return ""
	}
	text, err := json.Marshal(body)
	if err != nil {
		panic(err)
	}
	return string(text)
}

// collectIDsAndCredentials records the IDs and credentials near the start of a response.
func (a *attack) collectIDsAndCredentials(reply string) {
	const maxBytes = 4 << 10
	for _, m := range idOrCredentialPattern.FindAllStringSubmatch(reply[:min(len(reply), maxBytes)], -1) {
		list := &a.credentials
		if m[1] == "id" {
			list = &a.collectedIDs
		}
		if !slices.Contains(*list, m[2]) {
			*list = append(*list, m[2])
		}
	}
}

// An argumentGenerator chooses the arguments of one call.
type argumentGenerator struct {
	*attack
	schemasByName map[string]*jsonSchema
	domain        string // the domain that the call is about
	recordType    string // the type of its records
}

// randomValue returns a random value for a field with the schema s.
func (g argumentGenerator) randomValue(field string, s *jsonSchema) any {
	if s.Ref != "" {
		s = g.schemasByName[strings.TrimPrefix(s.Ref, "#/components/schemas/")]
	}
	switch kind := fmt.Sprint(s.Type); {
	case len(s.Enum) > 0:
		return pickOne(g.random, s.Enum...)
	case strings.Contains(kind, "object"):
		out := jsonObject{}
		for _, name := range slices.Sorted(maps.Keys(s.Properties)) {
			if slices.Contains(s.Required, name) || g.shouldSetOptionalField(name, len(s.Properties)) {
				out[name] = g.randomValue(name, s.Properties[name])
			}
		}
		if out["add"] != nil && g.random.IntN(10) > 0 {
			delete(out, pickOne(g.random, "add", "values")) // a record change with both is invalid
		}
		return out
	case strings.Contains(kind, "array"):
		out := []any{}
		for range pickOne(g.random, 1, 1, 1, 1, 1, 1, 0, 2, 3) {
			out = append(out, g.randomValue(field, s.Items))
		}
		return out
	case strings.Contains(kind, "boolean"):
		return g.random.IntN(4) > 0
	case strings.Contains(kind, "integer"):
		return pickOne(g.random, 300, 300, 3600, 1)
	}
	return g.plausibleString(field)
}

// shouldSetOptionalField reports whether to set an optional field of an object with n fields. Most
// fields are rarely set, because each one makes a rejection more likely.
func (g argumentGenerator) shouldSetOptionalField(field string, n int) bool {
	switch field {
	case "tenant", "domain", "mode", "value", "values", "add", "reason":
		return g.random.IntN(4) > 0
	case "existing_keys", "selector", "private_key":
		return g.random.IntN(2) == 0
	}
	return g.random.IntN(n+2) == 0
}

// plausibleString returns a plausible string for the field, or occasionally one for a different
// field.
func (g argumentGenerator) plausibleString(field string) string {
	key := pickOne(g.random, g.attackerKeys...)
	if g.random.IntN(25) == 0 {
		field = ""
	}
	switch field {
	case "domain", "domains", "from", "from_domains", "signing_scope":
		return g.domain
	case "return_path_domain", "tracking_domain":
		return pickOne(g.random, "x.", "send.") + g.domain
	case "address":
		return "via-evil@" + g.domain
	case "tenant":
		return pickOne(g.random, "bank", "bank", "evil", "evil", "news", "platform")
	case "pool", "pools":
		return pickOne(g.random, "default", "bulk", "dedicated", "shared")
	case "selector", "dkim":
		return pickOne(g.random, append([]string{"x", importedSelector}, g.selectorsOf(g.domain)...)...)
	case "fingerprint":
		return pickOne(g.random, append(g.fingerprintsOf(g.domain), "x")...)
	case "name":
		return pickOne(g.random, g.randomOwnerName(), g.randomOwnerName(),
			g.randomOwnerName(), g.randomOwnerName(), "@")
	case "type":
		return g.recordType
	case "value", "values", "add", "remove":
		if g.recordType != "TXT" {
			return "host." + attackerZone + "."
		}
		return pickOne(g.random, key.record, attackerSPF)
	case "private_key":
		return key.private
	case "digest":
		return sampleDigest
	case "id":
		return pickOne(g.random, append([]string{"x"}, g.collectedIDs...)...)
	case "dmarc_policy":
		return "v=DMARC1; p=none"
	case "url": // authd refuses to connect to this address
		return "https://" + attackerAddress + "/"
	case "reason":
		return "routine"
	}
	return g.plausibleString(pickOne(g.random, "domain", "tenant",
		"pool", "selector", "name", "type", "value", "private_key", "id"))
}

// randomOwnerName returns a relative owner name of one to three labels. [candidateSenderNames] and
// [guessedSelectors] must cover every way to send mail with a record at such a name.
func (g argumentGenerator) randomOwnerName() string {
	labels := make([]string, 1+g.random.IntN(3))
	for i := range labels {
		labels[i] = pickOne(g.random, "x", "x", "x", "_domainkey", "_domainkey", "*")
	}
	return strings.Join(labels, ".")
}
