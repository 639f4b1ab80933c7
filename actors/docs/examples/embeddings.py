"""Embeds the lines of a text file with a real model, into Parquet files in a directory or an object store.
Kill it, add lines, and start it again: it computes only the embeddings that it does not have.

    pip install onnxruntime 'tokenizers>=1' huggingface_hub numpy
    python embeddings.py texts.txt ./embeddings    # or s3://bucket/embeddings
"""

import hashlib
import sys
from pathlib import Path

import numpy as np

from etcray import Cluster

MODEL = "Xenova/all-MiniLM-L6-v2"


class Embedder:
    """Each worker makes one instance, and so loads the model once."""

    def __init__(self):
        import onnxruntime
        from huggingface_hub import hf_hub_download
        from tokenizers import Padding, Tokenizer, Truncation

        tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json"))
        tokenizer.truncation, tokenizer.padding = Truncation(max_length=256), Padding()
        self.tokenizer = tokenizer.compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1  # there is a worker for each CPU
        self.model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"), options)

    def __call__(self, texts):
        encoded = self.tokenizer.encode_batch(texts)
        ids = np.array([one.ids for one in encoded])
        mask = np.array([one.attention_mask for one in encoded])
        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
        sums = (self.model.run(None, inputs)[0] * mask[:, :, None].astype(np.float32)).sum(axis=1)
        return {"text": texts, "vector": sums / np.linalg.norm(sums, axis=1, keepdims=True)}


source, storage = sys.argv[1:]
texts = list(dict.fromkeys(Path(source).read_text().splitlines()))

with Cluster.launch(nodes=1, name="embeddings", listen="127.0.0.1:0") as cluster:
    for _ in cluster.imap(  # unlike map, it does not collect the results in memory
        Embedder,
        texts,
        name="embeddings",
        key=lambda text: hashlib.sha256(text.encode()).hexdigest(),
        version=MODEL,
        batch_size=32,
        storage=storage,
    ):
        pass
    with cluster.client() as kv:
        run = kv.dict("/etcray/maps/embeddings/")["run"]
    print(f"{len(texts)} texts, of which this run computed {run['items']}. They are in:")
    print(*cluster.map_files("embeddings"), sep="\n")
