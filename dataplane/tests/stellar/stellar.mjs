// Reads the ledgers of a server from FIRST on with @stellar/stellar-sdk, up to a gap or the end. Usage: node stellar.mjs URL FIRST
// Prints one JSON object: the network, the latest ledger, and the SHA-256 of each ledger after the SDK has decoded and encoded it.
import assert from "node:assert";
import { createHash } from "node:crypto";
import { rpc, xdr } from "@stellar/stellar-sdk";

const server = new rpc.Server(process.argv[2], { allowHttp: true });
const digest = (value) => createHash("sha256").update(value.toXdr()).digest("hex");
const [health, network, latest] = [await server.getHealth(), await server.getNetwork(), await server.getLatestLedger()];
const ledgers = {};
let asked = { startLedger: Number(process.argv[3]), pagination: { limit: 2 } };
let end;
while (!end) {
  const page = await server.getLedgers(asked).catch((error) => void (end = error.code ?? String(error)));
  for (const ledger of page?.ledgers ?? []) ledgers[ledger.sequence] = digest(ledger.metadataXdr);
  if (page) await compareWithJson(asked, page.ledgers);
  asked = { pagination: { cursor: page?.cursor, limit: 2 } };
}
const isWhole = digest(latest.headerXdr) === latest.id && latest.sequence === health.latestLedger;
console.log(JSON.stringify({ passphrase: network.passphrase, latest: isWhole && digest(latest.metadataXdr), ledgers, end }));

// stellar-cli asks for JSON. The SDK's reader of that form must get the same bytes.
async function compareWithJson(asked, expected) {
  const body = JSON.stringify({ jsonrpc: "2.0", id: 1, method: "getLedgers", params: { ...asked, xdrFormat: "json" } });
  const answer = await fetch(process.argv[2], { method: "POST", headers: { "Content-Type": "application/json" }, body });
  const found = (await answer.json()).result.ledgers.map((ledger) => [
    ledger.headerXdr + ledger.metadataXdr,
    digest(xdr.LedgerHeaderHistoryEntry.fromJson(ledger.headerJson)),
    digest(xdr.LedgerCloseMeta.fromJson(ledger.metadataJson)),
  ]);
  assert.deepStrictEqual(found, expected.map((ledger) => ["", digest(ledger.headerXdr), digest(ledger.metadataXdr)]));
}
