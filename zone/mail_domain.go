package zone

import (
	"fmt"
	"strings"
)

// CheckMailDomain refuses names that can't be the domain of a mail address, nor the d= of a DKIM signature (RFC 5321 section 4.1.2,
// RFC 6376 section 3.5): those with an underscore. Below such names, DNS has what belongs to the domain above. Whoever answered for
// _domainkey.customer.example could sign as customer.example, and would end the keys of all its other mail services.
func CheckMailDomain(n Name) error {
	var underscored Name // the highest label with an underscore
	for rest := n; rest != Root; rest = rest.Parent() {
		if strings.Contains(rest.FirstLabel(), "_") {
			underscored = rest
		}
	}
	if underscored == "" {
		return nil
	}
	parent := underscored.Parent()
	remedy := "name the domain from which mail is sent"
	if parent.NumLabels() > 1 {
		remedy = fmt.Sprintf("add %s itself, in mode cname", parent.Host())
	}
	switch label := underscored.FirstLabel(); {
	case label == "_domainkey":
		return fmt.Errorf("%s is not a mail domain: it has the DKIM keys of all services that send as %s, and they would end: %s", n.Host(), parent.Host(), remedy)
	case label == "_dmarc":
		return fmt.Errorf("%s is not a mail domain: it has the DMARC policy of %s: %s", n.Host(), parent.Host(), remedy)
	case strings.HasPrefix(label, "_"):
		return fmt.Errorf("%s is not a mail domain: names that begin with an underscore are for DNS records about %s: %s", n.Host(), parent.Host(), remedy)
	}
	return fmt.Errorf("%s is not a mail domain: mail addresses have no underscore after the @ (RFC 5321 section 4.1.2): use another name, such as %s", n.Host(), strings.ReplaceAll(n.Host(), "_", "-"))
}
