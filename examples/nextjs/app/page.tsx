// This page refreshes while the customer adds the records.
"use client";
import { useEffect, useState } from "react";
import type { components } from "../authd";

export default function MailDomain() {
  const [setup, show] = useState<components["schemas"]["Setup"]>();
  const [trouble, tell] = useState("");
  useEffect(() => {
    const ask = async () => {
      const reply = document.hidden ? undefined : await fetch("/mail-domain");
      const body = await reply?.json();
      if (reply?.ok) show(body);
      if (reply) tell(reply.ok ? "" : body.detail);
    };
    ask();
    const timer = setInterval(ask, 5000);
    return () => clearInterval(timer);
  }, []);
  if (trouble || !setup) return <p>{trouble || "One moment …"}</p>;
  if (setup.domain.status === "ready") return <p>All set. You can send as {setup.domain.from_domains.join(", ")}.</p>;
  return <>
    <p>{setup.appearance.name} will send mail for {setup.tenant_name} from addresses at {setup.from_domain}.</p>
    {setup.one_click_url && <a href={setup.one_click_url}>Have {setup.dns_provider ?? "your DNS provider"} add the records</a>}
    <table>
    <caption>Add these records in the DNS settings of {setup.zone}</caption>
    <tbody>{setup.domain.records.map((record) => <tr key={record.name + record.value}>
      <td>{record.type}</td><td>{record.relative_name}</td><td>{setup.needs_trailing_dot ? record.value : record.value.replace(/\.$/, "")}</td>
      <td>{record.status === "found" ? "Found" : "Not there yet"}</td>
    </tr>)}</tbody>
    </table>
    <ul>{setup.domain.problems.map((problem, i) => <li key={i}>{problem.record} {problem.message} {problem.remedy}</li>)}</ul>
  </>;
}
