package zone

import (
	"fmt"
	"strings"
)

// CheckMailDomain returns an error if n contains an underscore, and so cannot be the domain of a
// mail address or the d= tag of a DKIM signature (RFC 5321, section 4.1.2; RFC 6376, section 3.5).
// Records at such names belong to the parent domain: the owner of _domainkey.customer.example could
// sign as customer.example, and would disable the keys of its other mail services.
func CheckMailDomain(n Name) error {
	var underscored Name // the ancestor closest to the root whose first label has an underscore
	for rest := range n.Suffixes() {
		if strings.Contains(rest.FirstLabel(), "_") {
			underscored = rest
		}
	}
	if underscored == "" {
		return nil
	}
	parent := underscored.Parent()
	remedy := "use the domain that sends the mail"
	if parent.NumLabels() > 1 {
		remedy = fmt.Sprintf("add %s instead, in CNAME mode", parent.Host())
	}
	switch label := underscored.FirstLabel(); {
	case label == "_domainkey":
		return fmt.Errorf("%s is not a mail domain: "+
			"it holds the DKIM keys of every service that sends as %s, and those keys would stop working: %s",
			n.Host(), parent.Host(), remedy)
	case label == "_dmarc":
		return fmt.Errorf("%s is not a mail domain: it holds the DMARC policy of %s: %s",
			n.Host(), parent.Host(), remedy)
	case strings.HasPrefix(label, "_"):
		return fmt.Errorf("%s is not a mail domain: "+
			"names that begin with an underscore are for DNS records about %s: %s", n.Host(), parent.Host(), remedy)
	}
	return fmt.Errorf("%s is not a mail domain: "+
		"the domain of an email address cannot contain an underscore (RFC 5321 section 4.1.2): "+
		"use another name, such as %s", n.Host(), strings.ReplaceAll(n.Host(), "_", "-"))
}
