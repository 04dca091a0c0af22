// Makes calls with the unmodified core of the Node SDK, for `make test-clients`: it signs, sends and reads errors.
// The requests are those that its CSS client describes, which is in no registry. Input and output are as in main.go.

import { createInterface } from "node:readline";
import { BasicCredentials } from "@huaweicloud/huaweicloud-sdk-core";
import { ClientBuilder } from "@huaweicloud/huaweicloud-sdk-core/ClientBuilder.js";

const { CSS_URL, CSS_PROJECT_ID, CSS_AK, CSS_SK } = process.env;
const credential = new BasicCredentials().withAk(CSS_AK).withSk(CSS_SK).withProjectId(CSS_PROJECT_ID);
const client = new ClientBuilder((client) => client).withEndpoint(CSS_URL).withCredential(credential).build();

const CALLS = {
  ShowClusterDetail: ["GET", ""],
  UpgradeDetail: ["GET", "/upgrade/detail"],
  ListImages: ["GET", "/target/{upgrade_type}/images"],
  UpgradeCore: ["POST", "/inst-type/{inst_type}/image/upgrade"],
  RetryUpgradeTask: ["PUT", "/upgrade/{action_id}/retry"],
  UpdateAzByInstanceType: ["POST", "/inst-type/{inst_type}/azmigrate"],
  UpdateInstance: ["PUT", "/instance/{instance_id}/replace"],
  RestartCluster: ["POST", "/restart", "v2.0"],
  CreateSnapshot: ["POST", "/index_snapshot"],
  ListSnapshots: ["GET", "/index_snapshots"],
};

async function call(name, { body, ...parameters }) {
  const [method, rest, version = "v1.0"] = CALLS[name];
  const url = `/${version}/{project_id}/clusters/{cluster_id}${rest}`;
  const chosen = (inPath) =>
    Object.fromEntries(Object.entries(parameters).filter(([key]) => url.includes(`{${key}}`) === inPath));
  try {
    return await client.sendRequest({
      method,
      url,
      contentType: "application/json",
      queryParams: chosen(false),
      pathParams: { project_id: CSS_PROJECT_ID, ...chosen(true) },
      headers: {},
      data: body,
    });
  } catch (error) {
    if (!error.errorCode) throw error;
    return { refused: [error.httpStatusCode, error.errorCode, error.errorMsg] };
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(`answer ${JSON.stringify(await call(...JSON.parse(line)))}`);
}
