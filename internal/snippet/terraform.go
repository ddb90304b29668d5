package snippet

import (
	"fmt"
	"strconv"
	"strings"
)

// Terraform files find the zone by its name, so they work as they are. The values are those that each
// provider gives back: others would show as a change forever.

// cloudflare is for version 5 of the provider. Its values have no final dot, and its TXT records have quotes.
func (s setup) cloudflare(lines []snippetLine) string {
	zone := label(s.Domain.Domain)
	var b strings.Builder
	b.WriteString(s.comments("#", lines))
	lines = here(lines)
	fmt.Fprintf(&b, "\ndata \"cloudflare_zone\" %q {\n  filter = {\n    name = %s\n  }\n}\n", zone, hcl(s.Zone))
	names := labels{}
	for _, l := range lines {
		content := l.target
		if l.kind == "TXT" {
			content = strings.Join(quotedParts(l.text), " ")
		}
		attributes := [][2]string{
			{"zone_id", "data.cloudflare_zone." + zone + ".zone_id"},
			{"name", hcl(l.name)}, {"type", hcl(l.kind)}, {"content", hcl(content)}, {"ttl", strconv.Itoa(int(l.ttl))},
		}
		if l.priority != "" {
			attributes = append(attributes, [2]string{"priority", l.priority})
		}
		if l.kind == "CNAME" {
			attributes = append(attributes, [2]string{"proxied", "false"})
		}
		resource(&b, "cloudflare_dns_record", names.of(l.name, l.kind), attributes)
	}
	return b.String()
}

// route53 has one resource for all records of a name and type. The provider puts quotes around a TXT
// record, so only those between its strings are here.
func (s setup) route53(lines []snippetLine) string {
	zone := label(s.Domain.Domain)
	var b strings.Builder
	b.WriteString(s.comments("#", lines))
	lines = here(lines)
	fmt.Fprintf(&b, "\ndata \"aws_route53_zone\" %q {\n  name = %s\n}\n", zone, hcl(s.Zone))
	names := labels{}
	for i, first := range lines {
		var values []string
		for j, l := range lines {
			if l.name != first.name || l.kind != first.kind {
				continue
			}
			if j < i {
				values = nil // the first of them has written it
				break
			}
			value := l.target
			switch {
			case l.kind == "TXT":
				value = strings.Trim(strings.Join(quotedParts(l.text), ""), `"`)
			case l.priority != "":
				value = l.priority + " " + value
			}
			values = append(values, hcl(value))
		}
		if len(values) == 0 {
			continue
		}
		resource(&b, "aws_route53_record", names.of(first.name, first.kind), [][2]string{
			{"zone_id", "data.aws_route53_zone." + zone + ".zone_id"},
			{"name", hcl(first.name)}, {"type", hcl(first.kind)}, {"ttl", strconv.Itoa(int(first.ttl))},
			{"records", "[\n    " + strings.Join(values, ",\n    ") + ",\n  ]"},
		})
	}
	return b.String()
}

// resource writes a block as "terraform fmt" would.
func resource(b *strings.Builder, kind, name string, attributes [][2]string) {
	widest := 0
	for _, a := range attributes {
		widest = max(widest, len(a[0]))
	}
	fmt.Fprintf(b, "\nresource %q %q {\n", kind, name)
	for _, a := range attributes {
		fmt.Fprintf(b, "  %-*s = %s\n", widest, a[0], a[1])
	}
	b.WriteString("}\n")
}

// hcl quotes plain text for Terraform, in which "${" and "%{" would begin an expression.
func hcl(text string) string {
	return strings.NewReplacer("${", "$${", "%{", "%%{").Replace(strconv.Quote(text))
}

// labels are the names of resources. A resource that changes its name is deleted and made again, so they
// depend on nothing but the records.
type labels map[string]int

func (l labels) of(name, kind string) string {
	s := label(name) + "_" + strings.ToLower(kind)
	l[s]++
	if l[s] > 1 {
		s += "_" + strconv.Itoa(l[s])
	}
	return s
}

// label is a name in Terraform. It begins with a letter, whatever the domain begins with.
func label(name string) string {
	return "mail_" + strings.NewReplacer(".", "_", "*", "any").Replace(name)
}
