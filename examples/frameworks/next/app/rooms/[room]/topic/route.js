import { setTopic } from "../../../../chat.js";

export async function POST(request, { params }) {
  const { room } = await params;
  await setTopic.call(room, await request.json());
  return new Response(null, { status: 204 });
}
