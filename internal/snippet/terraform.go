package snippet

import (
	"fmt"
	"strconv"
	"strings"
)

// Terraform files find the zone by its name, so they work as they are. The values are those that each
// provider gives back: others would show as a change forever.

// cloudflare is for version 5 of the provider. Its values have no final dot, and its TXT records have quotes.
func (s renderer) renderCloudflare(records []record) string {
	zone := resourceName(s.Domain.Domain)
	var b strings.Builder
	b.WriteString(s.headerComments("#", records))
	records = recordsToWrite(records)
	fmt.Fprintf(&b, "\ndata \"cloudflare_zone\" %q {\n  filter = {\n    name = %s\n  }\n}\n", zone, quoteHCL(s.Zone))
	names := resourceNamer{}
	for _, l := range records {
		content := l.target
		if l.rrType == "TXT" {
			content = strings.Join(quotedTXTStrings(l.text), " ")
		}
		attributes := [][2]string{
			{"zone_id", "data.cloudflare_zone." + zone + ".zone_id"},
			{"name", quoteHCL(l.name)}, {"type", quoteHCL(l.rrType)}, {"content", quoteHCL(content)}, {"ttl", strconv.Itoa(int(l.ttl))},
		}
		if l.priority != "" {
			attributes = append(attributes, [2]string{"priority", l.priority})
		}
		if l.rrType == "CNAME" {
			attributes = append(attributes, [2]string{"proxied", "false"})
		}
		writeResource(&b, "cloudflare_dns_record", names.next(l.name, l.rrType), attributes)
	}
	return b.String()
}

// route53 has one resource for all records of a name and type. The provider puts quotes around a TXT
// record, so only those between its strings are here.
func (s renderer) renderRoute53(records []record) string {
	zone := resourceName(s.Domain.Domain)
	var b strings.Builder
	b.WriteString(s.headerComments("#", records))
	records = recordsToWrite(records)
	fmt.Fprintf(&b, "\ndata \"aws_route53_zone\" %q {\n  name = %s\n}\n", zone, quoteHCL(s.Zone))
	names := resourceNamer{}
	for i, first := range records {
		var values []string
		for j, l := range records {
			if l.name != first.name || l.rrType != first.rrType {
				continue
			}
			if j < i {
				values = nil // the first of them has written it
				break
			}
			value := l.target
			switch {
			case l.rrType == "TXT":
				value = strings.Trim(strings.Join(quotedTXTStrings(l.text), ""), `"`)
			case l.priority != "":
				value = l.priority + " " + value
			}
			values = append(values, quoteHCL(value))
		}
		if len(values) == 0 {
			continue
		}
		writeResource(&b, "aws_route53_record", names.next(first.name, first.rrType), [][2]string{
			{"zone_id", "data.aws_route53_zone." + zone + ".zone_id"},
			{"name", quoteHCL(first.name)}, {"type", quoteHCL(first.rrType)}, {"ttl", strconv.Itoa(int(first.ttl))},
			{"records", "[\n    " + strings.Join(values, ",\n    ") + ",\n  ]"},
		})
	}
	return b.String()
}

// resource writes a block as "terraform fmt" would.
func writeResource(b *strings.Builder, resourceType, name string, attributes [][2]string) {
	width := 0
	for _, a := range attributes {
		width = max(width, len(a[0]))
	}
	fmt.Fprintf(b, "\nresource %q %q {\n", resourceType, name)
	for _, a := range attributes {
		fmt.Fprintf(b, "  %-*s = %s\n", width, a[0], a[1])
	}
	b.WriteString("}\n")
}

// hcl quotes plain text for Terraform, in which "${" and "%{" would begin an expression.
func quoteHCL(text string) string {
	return strings.NewReplacer("${", "$${", "%{", "%%{").Replace(strconv.Quote(text))
}

// labels are the names of resources. A resource that changes its name is deleted and made again, so they
// depend on nothing but the records.
type resourceNamer map[string]int

func (l resourceNamer) next(name, rrType string) string {
	s := resourceName(name) + "_" + strings.ToLower(rrType)
	l[s]++
	if l[s] > 1 {
		s += "_" + strconv.Itoa(l[s])
	}
	return s
}

// label is a name in Terraform. It begins with a letter, whatever the domain begins with.
func resourceName(name string) string {
	return "mail_" + strings.NewReplacer(".", "_", "*", "any").Replace(name)
}
